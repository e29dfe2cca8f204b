"""The meaning of each kind of standing problem (:mod:`kavka.runtime.standing_problems`)."""

from collections.abc import Callable, Mapping
from typing import Final, Literal, NamedTuple

from kavka.client.diagnostics.health_checks import Cluster, HealthCheck, Reported, State
from kavka.protocol.messages.k30007_describe_health import DescribeHealthResponse
from kavka.runtime.standing_problems import Kind
from kavka.runtime.texts import tr

_PASSED: Final = tr("No other problem is known")


class Meaning(NamedTuple):
    """The name and the remedy of a standing problem, and how it is reported."""

    name: str
    advice: str
    level: Literal["critical", "major", "info"] = "major"
    minutes: int = 2  # evaluations in a row that raise its alarm
    is_advice: bool = False  # it notifies, but fails no health check
    from_console: bool = False  # the console finds it, for the whole cluster


MEANINGS: Final[Mapping[Kind, Meaning]] = {
    Kind.IMPORT_FAILED: Meaning(
        tr("Code cannot be loaded"),
        tr("Kavka's files were replaced or removed. Complete the installation, then restart it."),
        "critical",
        minutes=1,
    ),
    Kind.ENCRYPTION_KEY_MISSING: Meaning(
        tr("Encryption key missing"),
        tr(
            "Do not stop the broker: its next start would fail. Restore the key, or back the "
            "records up while the broker still has the key in memory."
        ),
        "critical",
    ),
    Kind.CONNECTIONS_EXHAUSTED: Meaning(
        tr("New clients cannot connect"),
        tr("Find the client that holds the connections on the broker's page, or raise the limit."),
        "critical",
    ),
    Kind.WRITES_FAILING: Meaning(
        tr("Writes keep failing"),
        tr("Check the volume's free space and inodes, the open file limit and the broker's log."),
        "critical",
        minutes=1,
    ),
    Kind.LISTENER_FAILED: Meaning(
        tr("Listener not open"),
        tr("Free its address and restart the broker, or correct the setting listeners."),
    ),
    Kind.COORDINATOR_FAILED: Meaning(
        tr("Groups or transactions unavailable"),
        tr("Check the broker's log for the cause, then restart it."),
        "critical",
    ),
    Kind.GROUP_LIMIT_REACHED: Meaning(
        tr("New groups are rejected"), tr("Delete unused groups, or raise group.max.count.")
    ),
    Kind.HANGING_TRANSACTION: Meaning(
        tr("Hanging transaction"),
        tr(
            "Consumers with read_committed cannot read past it. Run kavka transactions "
            "find-hanging --topic TOPIC, then kavka transactions abort."
        ),
        minutes=1,
    ),
    Kind.CLEANUP_STOPPED: Meaning(
        tr("Retention or compaction stopped"),
        tr("The log keeps growing. Correct the cause. A failed compaction also needs a restart."),
    ),
    Kind.CREDENTIAL_INVALID: Meaning(
        tr("Stored credential invalid"), tr("Set the user's password again, or delete the user.")
    ),
    Kind.METADATA_INVALID: Meaning(
        tr("Stored metadata invalid"),
        tr("Set the quota or configs again. Or correct the znode, then restart the broker."),
    ),
    Kind.REGISTRY_READ_ONLY: Meaning(
        tr("Schema registry cannot write"),
        tr(
            "Correct the topic's config. Or stop the other writer, and send the registry "
            'PUT /mode?force=true with the body {"mode": "READWRITE"}.'
        ),
    ),
    Kind.CONSOLE_FAILED: Meaning(
        tr("Console crashed"), tr("Check the broker's log for the cause."), is_advice=True
    ),
    Kind.CONSOLE_ERROR: Meaning(
        tr("Lasting error in the console"),
        tr("Check the broker's log for the cause."),
        minutes=1,
        is_advice=True,
    ),
    Kind.MOVE_FAILED: Meaning(
        tr("Log directory move failed"),
        tr("Correct the cause, then move the partition again."),
        minutes=1,
        is_advice=True,
    ),
    Kind.BROKER_CRASHED: Meaning(
        tr("Broker crashed"),
        tr("The broker is running again. Check its log, and the kernel's for lack of memory."),
        minutes=1,
        is_advice=True,
    ),
    Kind.RECURRING_ERROR: Meaning(
        tr("Recurring error"),
        tr("Check the broker's log for the cause."),
        minutes=1,
        is_advice=True,
    ),
    Kind.PACKAGE_REPLACED: Meaning(
        tr("Package replaced"),
        tr("Restart the broker, or it may load parts of two releases."),
        "info",
        minutes=1,
        is_advice=True,
    ),
    Kind.CHANNEL_FAILING: Meaning(
        tr("Notification channel failing"),
        tr("Correct the channel and send a test, or correct the heartbeat's URL. Or delete it."),
        from_console=True,
    ),
    Kind.HEALTH_UNREPORTED: Meaning(
        tr("Health request failed"),
        tr("Check the broker's log for the cause, then restart it."),
        minutes=3,
        is_advice=True,
        from_console=True,
    ),
    Kind.SUPERVISOR_DOWN: Meaning(
        tr("Instance supervisor not running"),
        tr("Nothing restarts a broker that crashes. Run kavka instance run NAME --detach."),
        is_advice=True,
        from_console=True,
    ),
    Kind.SUPERVISOR_ERROR: Meaning(
        tr("Error in the instance supervisor"),
        tr("Check the supervisor's log for the cause."),
        minutes=1,
        is_advice=True,
        from_console=True,
    ),
    Kind.ZOOKEEPER_CRASHING: Meaning(
        tr("ZooKeeper keeps crashing"),
        tr("Check the instance's zookeeper.log, and the kernel's log for lack of memory."),
        minutes=1,
        is_advice=True,
        from_console=True,
    ),
    Kind.GROUP_OVERTAKEN: Meaning(
        tr("Records deleted before a group committed them"),
        tr(
            "The group may have missed them, unless it stores its offsets elsewhere. Check its "
            "consumers, add more, or lengthen the topic's retention."
        ),
        minutes=1,
        is_advice=True,
        from_console=True,
    ),
    Kind.TOKEN_EXPIRING: Meaning(
        tr("API token expiring"),
        tr("Give its client a new token, and revoke the old token."),
        minutes=1,
        is_advice=True,
        from_console=True,
    ),
    Kind.SCRAPE_REJECTED: Meaning(
        tr("Prometheus is locked out"),
        tr("Its API token expired, was revoked, or ended with a password. Give it a new token."),
        minutes=1,
        is_advice=True,
        from_console=True,
    ),
    Kind.RECORDS_LOST: Meaning(
        tr("Records may have been lost"),
        tr(
            "The broker's log lists all these partitions. Their groups can skip new records: stop "
            "each group that is past the named offset, and run kavka groups reset-offsets GROUP -t "
            "TOPIC:PARTITION --to-offset OFFSET --execute. If no offset is named, rewind with "
            "--to-datetime. Consumer groups that have not committed since are usually rewound too. "
            "Transactions of that time may be incomplete: check their results, and run kavka "
            "transactions find-hanging --topic TOPIC. Restart failed producers, and send the "
            "missing records again."
        ),
        minutes=1,
        is_advice=True,
    ),
}


def check_of(kind: Kind) -> Callable[[Cluster], HealthCheck]:
    """Return the health check for one kind of standing problem."""
    meaning = MEANINGS[kind]
    state: State = "critical" if meaning.level == "critical" else "warning"

    def from_console(cluster: Cluster) -> HealthCheck:
        details = cluster.console_problems.get(kind)
        if details is None:
            return HealthCheck(title=meaning.name, state="ok", summary=_PASSED)
        return HealthCheck(
            title=meaning.name,
            state=state,
            summary=meaning.name,
            count=1,
            details=details,
            advice=meaning.advice,
        )

    def reasons(report: DescribeHealthResponse) -> list[str]:
        return [text for each in report.problems if each.kind == kind for text in each.details]

    if meaning.from_console:
        return from_console
    return Reported(
        title=meaning.name,
        state=state,
        affects=lambda report: any(each.kind == kind for each in report.problems),
        reasons=reasons,
        problem=lambda names: tr("%(name)s (%(series)s)", name=meaning.name, series=names),
        passed=_PASSED,
        advice=meaning.advice,
    )
