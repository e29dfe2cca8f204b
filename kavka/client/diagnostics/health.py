"""The conditions that make a cluster unhealthy.

``kavka doctor``, the console's health, the metric ``kavka_health_condition`` and the built-in
alarms all derive from :data:`CONDITIONS`. A new condition needs a row there, and a field in
:class:`HealthChecks` unless it belongs to an existing check. Each standing problem of
:mod:`.standing` is a condition of the check ``other_problems``, or is only advice.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from typing import Final, Literal, NamedTuple

import msgspec

from kavka.client.diagnostics import damage
from kavka.client.diagnostics import health_checks as checks
from kavka.client.diagnostics.checks import SLOW_DISK_ADVICE
from kavka.client.diagnostics.health_checks import Cluster, Facts, HealthCheck, Reported, State
from kavka.client.diagnostics.standing import MEANINGS, check_of
from kavka.protocol.messages.k30007_describe_health import DescribeHealthResponse
from kavka.runtime.texts import join, tr
from kavka.security.tls.expiry import validities

_SEVERITY: Final[tuple[State, ...]] = ("ok", "unknown", "warning", "critical")

SATURATED_PERCENT: Final = 75
CAPACITY_ADVICE: Final = tr(
    "Delete topics or records, shorten retention, or add disk space. "
    "If capacity.budget.bytes is the limit, raise it instead of adding space."
)
SATURATION_ADVICE: Final = tr(
    "Its busiest clients are being slowed down. Let producers send larger batches (linger.ms, "
    "batch.size), limit them with quotas, give the broker a whole core, or add brokers."
)


class HealthChecks(msgspec.Struct, frozen=True):
    """All health checks. Causes come before their effects."""

    zookeeper: HealthCheck
    brokers: HealthCheck
    controller: HealthCheck
    damaged_records: HealthCheck
    log_directories: HealthCheck
    capacity: HealthCheck
    complete_replicas: HealthCheck
    offline_partitions: HealthCheck
    under_min_isr: HealthCheck
    under_replicated: HealthCheck
    producers: HealthCheck
    truncated_records: HealthCheck
    saturation: HealthCheck
    security: HealthCheck
    certificates: HealthCheck
    clocks: HealthCheck
    internal_topics: HealthCheck
    dead_letters: HealthCheck
    settings: HealthCheck
    listeners: HealthCheck
    other_problems: HealthCheck

    def by_name(self) -> dict[str, HealthCheck]:
        """Return the checks in order, by field name."""
        return msgspec.structs.asdict(self)


class Health(msgspec.Struct, frozen=True):
    """The health of a cluster. ``state`` is the worst state of any check.

    ``advice`` lists what deserves attention but changes no state, such as a past crash.
    """

    state: State
    checks: HealthChecks
    advice: list[HealthCheck] = []


class DefaultAlarm(NamedTuple):
    """An alarm that is raised when a condition has held for ``minutes``."""

    name: str
    advice: str
    level: Literal["critical", "major", "info"] = "major"
    minutes: int = 3


class Condition(NamedTuple):
    """One way in which a cluster can be unhealthy."""

    check: str | None  # the field of HealthChecks that shows it; None for advice
    assess: Callable[[Cluster], HealthCheck]
    alarm: DefaultAlarm | str  # or the ID of the built-in threshold rule that covers it


def _busiest_clients(report: DescribeHealthResponse) -> str:
    """Name the clients that take most of a saturated broker's time."""
    clients = ", ".join(report.busiest_clients) or tr("none")
    return tr("busiest clients: %(clients)s", clients=clients)


def _overdue_certificates(report: DescribeHealthResponse) -> list[str]:
    found = validities(bytes(each.certificate) for each in report.certificates)
    return [
        f"{each.subject} ({each.until:%Y-%m-%d %H:%M} UTC)" for each in found if each.is_overdue
    ]


_FAILED_DIRECTORY: Final = Reported(
    title=tr("Failed log directories"),
    state="critical",
    affects=lambda report: report.failed_directories,
    reasons=lambda report: report.directory_failures,
    count=lambda report: report.failed_directories,
    problem=lambda names: tr("A log directory has failed on %(brokers)s", brokers=names),
    passed=tr("All log directories are online"),
    advice=tr("Mount, repair or replace the disk, and restart the broker."),
    on_disk=True,
)
_SLOW_DISK: Final = msgspec.structs.replace(
    _FAILED_DIRECTORY,  # the same check, which counts only failed directories
    state="warning",
    affects=lambda report: report.slow_directories,
    reasons=lambda report: report.slow_directories,
    problem=lambda names: tr(
        "None has failed, but a disk is slow or stalled on %(brokers)s", brokers=names
    ),
    advice=SLOW_DISK_ADVICE,
)
_DAMAGED: Final = damage.DamageCheck(
    title=tr("Damaged records"),
    state="critical",
    affects=lambda report: report.damaged_partitions,
    reasons=lambda report: report.damaged_places,
    problem=lambda names: tr("Records are damaged on %(brokers)s", brokers=names),
    passed=tr("No damage is known"),
    advice=damage.ADVICE,
    on_disk=True,
)
_DAMAGED_DIRECTORY: Final = msgspec.structs.replace(
    _FAILED_DIRECTORY,
    affects=_DAMAGED.affects,
    reasons=_DAMAGED.reasons,
    problem=lambda names: tr(
        "None has failed, but records are damaged on %(brokers)s", brokers=names
    ),
    advice=damage.ADVICE,
)
_FULL: Final = Reported(
    title=tr("Capacity"),
    state="critical",
    affects=lambda report: report.capacity_rejections,
    reasons=lambda report: report.capacity_rejections,
    problem=lambda names: tr(
        "Records are rejected at the capacity threshold on %(brokers)s", brokers=names
    ),
    passed=tr("No broker rejects records"),
    advice=CAPACITY_ADVICE,
    on_disk=True,
)
_TRUNCATED: Final = Reported(
    title=tr("Truncated records"),
    state="critical",
    affects=lambda report: report.truncated_partitions,
    reasons=lambda report: report.truncated_places,
    problem=lambda names: tr("Committed records were truncated on %(brokers)s", brokers=names),
    passed=tr("No committed records are set aside"),
    advice=tr(
        "The leader lacked these records, so the broker set them aside. Recover them with "
        "kavka export-truncated if you need them, then delete their directory."
    ),
    on_disk=True,
)
_SATURATED: Final = Reported(
    title=tr("Saturation"),
    state="warning",
    affects=lambda report: report.saturation > SATURATED_PERCENT,
    reasons=lambda report: [_busiest_clients(report)],
    problem=lambda names: tr("More requests arrive than %(brokers)s can handle", brokers=names),
    passed=tr("No running broker is saturated"),
    advice=SATURATION_ADVICE,
)
_SECURITY: Final = Reported(
    title=tr("Security"),
    state="warning",
    affects=lambda report: report.security_problems,
    reasons=lambda report: report.security_problems,
    problem=lambda names: tr("TLS or SASL is not as configured on %(brokers)s", brokers=names),
    passed=tr("The configured stores and credentials are in use"),
    advice=tr("Correct this before the broker restarts."),
)
_EXPIRING: Final = Reported(
    title=tr("Certificates"),
    state="warning",
    affects=_overdue_certificates,
    reasons=_overdue_certificates,
    problem=lambda names: tr("A certificate is overdue for renewal on %(brokers)s", brokers=names),
    passed=tr("No certificate is about to expire"),
    advice=tr("Replace the certificate. Clients reject expired certificates."),
)
DEAD_LETTER_ADVICE: Final = tr(
    "Repair the dead-letter topic, or give the group another one. Until then, the group stalls "
    "once its window of in-flight records is full."
)
_DEAD_LETTERS: Final = Reported(
    title=tr("Dead letters"),
    state="warning",
    affects=lambda report: report.dead_letter_partitions,
    reasons=lambda report: report.dead_letter_problems,
    count=lambda report: report.dead_letter_partitions,
    problem=lambda names: tr("Dead letters cannot be written on %(brokers)s", brokers=names),
    passed=tr("No dead letters are held up"),
    advice=DEAD_LETTER_ADVICE,
)
_SETTINGS: Final = Reported(
    title=tr("Dynamic settings"),
    state="warning",
    affects=lambda report: report.rejected_settings,
    reasons=lambda report: report.setting_problems,
    problem=lambda names: tr("A dynamic setting cannot be applied on %(brokers)s", brokers=names),
    passed=tr("All dynamic settings are in effect"),
    advice=tr("Correct or delete that setting. The broker's other settings are in effect."),
)

CONDITIONS: Final[Mapping[str, Condition]] = {
    "zookeeper_unreachable": Condition("zookeeper", checks.zookeeper, "zookeeper-unreachable"),
    "zookeeper_servers_down": Condition(
        "zookeeper",
        checks.zookeeper_servers,
        DefaultAlarm(tr("ZooKeeper servers down"), checks.ENSEMBLE_ADVICE),
    ),
    "broker_down": Condition("brokers", checks.brokers, "broker-down"),
    "no_controller": Condition("controller", checks.controller, "no-controller"),
    "failed_disk": Condition("log_directories", _FAILED_DIRECTORY, "failed-log-directories"),
    "damaged_records": Condition(
        "damaged_records", _DAMAGED, DefaultAlarm(_DAMAGED.title, _DAMAGED.advice, "critical")
    ),
    "slow_disk": Condition(
        "log_directories", _SLOW_DISK, DefaultAlarm(tr("Disk slow or stalled"), SLOW_DISK_ADVICE)
    ),
    "capacity_threshold": Condition("capacity", _FULL, "capacity-threshold"),
    "no_complete_replica": Condition(
        "complete_replicas", checks.complete_replicas, "no-complete-replica"
    ),
    "offline_partitions": Condition("offline_partitions", checks.offline, "offline-partitions"),
    "under_min_isr": Condition("under_min_isr", checks.under_min_isr, "under-min-isr"),
    "under_replicated": Condition(
        "under_replicated", checks.under_replicated, "under-replicated-partitions"
    ),
    # Its other cause, the capacity threshold, has an alarm too.
    "producers_blocked": Condition("producers", checks.producers, "under-min-isr"),
    "records_truncated": Condition("truncated_records", _TRUNCATED, "records-truncated"),
    "broker_saturated": Condition("saturation", _SATURATED, "broker-saturated"),
    "security_problem": Condition(
        "security", _SECURITY, DefaultAlarm(tr("TLS or SASL problem"), _SECURITY.advice)
    ),
    "certificate_expiry": Condition("certificates", _EXPIRING, "certificate-expiry"),
    "clock_jump": Condition(
        "clocks", checks.clock_jumps, DefaultAlarm(tr("Clock jump"), checks.JUMP_ADVICE)
    ),
    "clock_skew": Condition(
        "clocks", checks.clocks, DefaultAlarm(tr("Clock skew"), checks.CLOCK_ADVICE)
    ),
    "internal_topic_replicas": Condition(
        "internal_topics",
        checks.internal_topics,
        DefaultAlarm(tr("Internal topics have too few replicas"), checks.REPLICATE_ADVICE),
    ),
    "dead_letters_waiting": Condition(
        "dead_letters",
        _DEAD_LETTERS,
        DefaultAlarm(tr("Dead letters are waiting"), _DEAD_LETTERS.advice),
    ),
    "setting_not_applied": Condition(
        "settings", _SETTINGS, DefaultAlarm(tr("Dynamic setting not applied"), _SETTINGS.advice)
    ),
    "listener_missing": Condition(
        "listeners", checks.listeners, DefaultAlarm(tr("Listener missing"), checks.LISTENER_ADVICE)
    ),
    **{
        kind.value: Condition(
            None if each.is_advice else "other_problems",
            check_of(kind),
            DefaultAlarm(each.name, each.advice, each.level, each.minutes),
        )
        for kind, each in MEANINGS.items()
    },
}
"""All conditions, by the name that metrics and default alarms use."""


def assess_conditions(facts: Facts) -> dict[str, HealthCheck]:
    """Return the result for each condition, by name."""
    cluster = Cluster(facts)
    return {name: each.assess(cluster) for name, each in CONDITIONS.items()}


def assess(facts: Facts, *, for_scripts: bool = True) -> Health:
    """Compute a cluster's health. Each check shows the first of its worst conditions.

    With ``for_scripts``, damage also fails ``log_directories``, where existing scripts look for it.
    """
    results = assess_conditions(facts)
    by_check: defaultdict[str | None, list[HealthCheck]] = defaultdict(list)
    for name, result in results.items():
        by_check[CONDITIONS[name].check].append(result)
    worst = {check: _worst(found) for check, found in by_check.items() if check is not None}
    worst["other_problems"] = _combined(by_check["other_problems"])
    if (
        for_scripts
        and worst["damaged_records"].is_problem
        and not results["failed_disk"].is_problem
    ):
        worst["log_directories"] = _DAMAGED_DIRECTORY(Cluster(facts))
    advice = [each for each in by_check[None] if each.is_problem]
    return Health(_worst(worst.values()).state, HealthChecks(**worst), advice)


def _worst(results: Iterable[HealthCheck]) -> HealthCheck:
    return max(results, key=lambda each: _SEVERITY.index(each.state))


def _combined(results: list[HealthCheck]) -> HealthCheck:
    """Return one check that shows all standing problems, because they are unrelated."""
    check = msgspec.structs.replace(_worst(results), title=tr("Other problems"))
    if not (problems := [each for each in results if each.is_problem]):
        return check
    return msgspec.structs.replace(
        check,
        summary=join(each.summary for each in problems),
        count=len(problems),
        brokers=sorted({node for each in problems for node in each.brokers}),
        details=[detail for each in problems for detail in each.details],
    )
