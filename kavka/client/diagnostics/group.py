"""Diagnoses the lag of a consumer group or share group.

``group_observation.py`` samples the group for a few seconds, and ``group_progress.py`` judges
its progress. :func:`explain` turns the observation into check results and does no I/O.
"""

import shlex
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from kavka.client.admin.groups import (
    SHARE,
    GroupLag,
    PartitionLag,
    counted_lag,
)
from kavka.client.diagnostics.checks import CheckResult, format_list, format_number
from kavka.client.diagnostics.damage import check_unread
from kavka.client.diagnostics.group_observation import (
    REBALANCING,
    GroupObservation,
    observe,
    topic_partition_of,
)
from kavka.client.diagnostics.group_progress import MARKERS, Gap, Pace
from kavka.client.diagnostics.group_rebalances import is_repeating
from kavka.client.diagnostics.health import DEAD_LETTER_ADVICE
from kavka.protocol.messages.k30004_describe_rebalances import RebalanceDescription
from kavka.protocol.topics import TopicPartition
from kavka.runtime.texts import join, tr

if TYPE_CHECKING:
    from kavka.client.connection import ClusterClient, RequestSender

SECONDS: Final = 6.0
"""The seconds for which a group's offsets are sampled by default.

The interval is just above the default auto-commit interval of 5 seconds, so that a healthy consumer
commits in between.
"""

QUESTIONS: Final = (
    tr("How large is the lag?"),
    tr("Does the group have active consumers?"),
    tr("Is the group rebalancing repeatedly?"),
    tr("Are consumers keeping up with producers?"),
    tr("Is the lag concentrated in one partition?"),
    tr("Is every partition being consumed?"),
    tr("Are the committed offsets in range?"),
    tr("Is an open transaction blocking the group?"),
    tr("Is a quota throttling the group?"),
)
(_BEHIND, _READERS, _REBALANCES, _SPEED, _HOT, _ALL, _WITHIN, _TRANSACTION, _QUOTA) = QUESTIONS
_RECENT_SECONDS: Final = 600
_REBALANCES_MANY: Final = 9  # a consumer that joins and leaves causes two
_LONGER_SECONDS: Final = 120  # two commits of a consumer that commits every minute
_HOT_SHARE: Final = 0.8
_STUCK_SHARE_CONSUMER: Final = tr(
    "A consumer may hold messages without acknowledging them. When a partition reaches "
    "share.partition.max.record.locks, delivery pauses until the locks expire. Check the consumer "
    "logs"
)


async def diagnose_group(
    cluster: "ClusterClient", name: str, sender: "RequestSender | None", *, seconds: float = SECONDS
) -> list[CheckResult]:
    """Investigate why a group is lagging, and return the result of each check.

    ``sender`` is used to request the rebalance history and damage, which only Kavka brokers report.
    Without ``sender``, these are not checked. Raises KafkaError, with GROUP_ID_NOT_FOUND for an
    unknown group.
    """
    return list(explain(await observe(cluster, name, sender, seconds)))


# -- checks ---------------------------------------------------------------------------------


def explain(found: GroupObservation) -> Iterator[CheckResult]:
    """Yield the result of each check that applies to the group."""
    now = found.now
    is_share = now.group.type == SHARE
    behind = _largest_lag_first(now)
    unknown = [_name(e) for e in now.partitions if e.topic is not None and e.end is None]
    not_begun = [name for name in found.uncommitted if name not in unknown]
    results = list(_check_causes(found, behind, unknown, not_begun))
    if behind:
        yield _describe_lag(now, behind, unknown + not_begun, _judge_lag(results))
    else:
        yield _describe_no_lag(unknown, not_begun, is_share=is_share)
    yield from results


def _judge_lag(results: list[CheckResult]) -> bool | None:
    """Return whether a lag is harmless. It is a fault only if another check has found one."""
    if any(each.good is False for each in results):
        return False
    return next((each.good for each in results if each.question == _SPEED), None)


def _check_causes(
    found: GroupObservation, behind: list[PartitionLag], unknown: list[str], not_begun: list[str]
) -> Iterator[CheckResult]:
    now = found.now
    is_share = now.group.type == SHARE
    yield _check_members(found, is_behind=bool(behind), may_be_behind=bool(unknown or not_begun))
    # Rebalances do not pause the consumers of a share group.
    rebalances = [] if is_share else list(_check_rebalances(found))
    offsets, transactions = _check_offsets(found), _check_transactions(found)
    damage = list(check_unread(now.partitions, found.topics, found.reports))
    letters = list(_check_dead_letters(found))
    # If one of these explains the lag, speculating about other causes would mislead.
    causes = (*damage, *letters, *rebalances, offsets, transactions)
    cause_found = any(each.good is False for each in causes)
    yield from damage
    yield from letters
    yield from rebalances
    if found.seconds and not found.progress.is_stopped:
        yield _check_rates(found, cause_found=cause_found)
    if behind and len(now.partitions) > 1 and not (cause_found or unknown):
        yield _check_skew(found, behind[0])
    yield _check_coverage(now, found.never, not_begun)
    yield offsets
    yield transactions
    yield from _check_quotas(found, is_behind=bool(behind))


def _check_dead_letters(found: GroupObservation) -> Iterator[CheckResult]:
    """Yield a result if the group's dead letters wait.

    It omits the broker's reason, which names a topic that the user may not be allowed to describe.
    """
    prefix = f"group {found.now.group.name!r:.200}, "
    reports = filter(None, found.reports.values())
    if any(each.startswith(prefix) for report in reports for each in report.dead_letter_problems):
        question = tr("Can the group's dead letters be written?")
        yield CheckResult(question, False, tr("Dead letters are waiting"), DEAD_LETTER_ADVICE)


def _name(row: PartitionLag) -> str:
    return f"{row.topic}-{row.partition}"


def _largest_lag_first(now: GroupLag) -> list[PartitionLag]:
    behind = (each for each in now.partitions if each.lag and each.lag > 0)
    return sorted(behind, key=lambda each: -(each.lag or 0))


def _describe_lag(
    now: GroupLag, behind: list[PartitionLag], uncounted: list[str], good: bool | None
) -> CheckResult:
    text: str = tr(
        "%(total)s messages in %(count)s of %(partitions)s partitions; the largest lag is "
        "in %(partition)s: %(lag)s",
        total=format_number(now.total),
        count=len(behind),
        partitions=len(now.partitions),
        partition=_name(behind[0]),
        lag=format_number(behind[0].lag or 0),
    )
    if uncounted:
        omitted = tr(
            "the lag of %(partitions)s is unknown and not included",
            partitions=format_list(uncounted),
        )
        text = join((text, omitted))
    return CheckResult(_BEHIND, good, text)


def _describe_no_lag(unknown: list[str], not_begun: list[str], *, is_share: bool) -> CheckResult:
    """Describe a group without known lag.

    The ``unknown`` partitions have no end offset, and those ``not_begun`` no committed one.
    """
    if unknown:
        return CheckResult(
            _BEHIND,
            None,
            tr(
                "No broker reported the log end offset of %(partitions)s",
                partitions=format_list(unknown),
            ),
        )
    if not_begun and is_share:
        return CheckResult(
            _BEHIND,
            None,
            tr(
                "No consumer has fetched from %(partitions)s yet", partitions=format_list(not_begun)
            ),
            tr("The first fetch sets the start offset according to share.auto.offset.reset"),
        )
    if not_begun:
        return CheckResult(
            _BEHIND,
            None,
            tr(
                "No committed offsets for partitions that contain messages: %(partitions)s",
                partitions=format_list(not_begun),
            ),
            tr(
                "This is normal if the group has just started or reads only new messages "
                "(auto.offset.reset=latest). Otherwise, check the consumer logs"
            ),
        )
    return CheckResult(_BEHIND, True, tr("No lag"))


def _check_members(found: GroupObservation, *, is_behind: bool, may_be_behind: bool) -> CheckResult:
    if count := len(found.now.group.members):
        return CheckResult(_READERS, True, tr("Active consumers: %(count)s", count=count))
    if is_behind and not found.progress.is_stopped:
        if found.progress.paces:
            return CheckResult(
                _READERS, True, tr("Yes: it has no members, but its offsets advance")
            )
        return CheckResult(
            _READERS,
            None,
            tr("Cannot tell: it has no members, but consumers may assign partitions themselves"),
        )
    text = tr("The group has no active consumers")
    if is_behind:
        advice = tr(
            "Start the consumers. If they were running, check their logs to see why they left"
        )
        return CheckResult(_READERS, False, text, advice)
    return CheckResult(_READERS, None if may_be_behind else True, text)


def _check_quotas(found: GroupObservation, *, is_behind: bool) -> Iterator[CheckResult]:
    if found.limits and is_behind:
        summary = format_list(
            f"{name}: {format_number(rate)} B/s" for name, rate in found.limits.items()
        )
        yield CheckResult(
            _QUOTA,
            None,
            tr("Quotas apply: %(quotas)s", quotas=summary),
            tr("If the consume rate is close to the quota, raise the quota"),
        )
    elif found.limits is not None:
        yield CheckResult(_QUOTA, True, tr("No quota applies to the group's client IDs"))


def _check_rebalances(found: GroupObservation) -> Iterator[CheckResult]:
    state = found.now.group.state
    recent = [
        each
        for each in found.rebalances or ()
        if found.at_ms - each.time_ms < _RECENT_SECONDS * 1000
    ]
    are_many = len(recent) > _REBALANCES_MANY
    members = {each.id for each in found.now.group.members}
    is_held_up = found.progress.waiting or any(each.is_slow for each in found.progress.paces)
    if are_many and (is_held_up or is_repeating(recent, members)):
        yield CheckResult(
            _REBALANCES,
            False,
            _describe_rebalances(recent),
            tr(
                "Consumers cannot read during a rebalance. If they are being removed for slow "
                "processing, lower max.poll.records or raise max.poll.interval.ms. Also check for "
                "consumers that keep restarting"
            ),
        )
    elif (
        state in REBALANCING
        and found.awaited
        and found.seconds
        and found.before.group.state in REBALANCING
    ):
        # The rebalance has lasted through both samples. A consumer that was still polling would
        # have rejoined in that time.
        awaited = format_list(
            tr(
                "%(client_id)s at %(host)s (%(member_id)s)",
                client_id=e.client_id,
                host=e.client_host,
                member_id=e.member_id,
            )
            for e in found.awaited
        )
        yield CheckResult(
            _REBALANCES,
            False,
            tr(
                "The group is rebalancing (%(state)s) and waiting for %(members)s",
                state=state,
                members=awaited,
            ),
            tr(
                "That consumer is not polling. Check its log or restart it. If you do nothing, "
                "the rebalance completes when the consumer's max.poll.interval.ms expires"
            ),
        )
    elif are_many:
        advice = tr(
            "Cannot tell: a rolling deployment looks the same. If there was none, or the number "
            "keeps growing, check for consumers that keep restarting"
        )
        yield CheckResult(_REBALANCES, None, _describe_rebalances(recent), advice)
    elif state in REBALANCING:
        yield CheckResult(
            _REBALANCES, None, tr("The group is rebalancing (%(state)s)", state=state)
        )
    elif found.rebalances is not None:
        yield CheckResult(
            _REBALANCES, True, tr("Rebalances in the last 10 minutes: %(count)s", count=len(recent))
        )


def _describe_rebalances(recent: Sequence[RebalanceDescription]) -> str:
    last = recent[-1]
    reason = last.reason
    if last.client_id:
        reason = tr(
            "%(reason)s (client %(client)s at %(host)s)",
            reason=reason,
            client=last.client_id,
            host=last.client_host,
        )
    return tr(
        "%(count)s rebalances in the last 10 minutes. Latest cause: %(reason)s",
        count=len(recent),
        reason=reason,
    )


def _check_rates(found: GroupObservation, *, cause_found: bool) -> CheckResult:
    """Compare the group's consume rate with the produce rate.

    ``cause_found`` means that another check has already explained the lag. In that case, the result
    does not speculate about why the consumers have stalled.
    """
    progress = found.progress
    if progress.stalled:
        text, advice = _describe_stall(found)
        return CheckResult(_SPEED, False, text, None if cause_found else advice)
    if slow := [each for each in progress.paces if each.is_slow]:
        return CheckResult(_SPEED, False, _describe_growth(found, slow), _scaling_advice(found.now))
    if progress.doubtful:
        return CheckResult(
            _SPEED,
            None,
            tr(
                "Cannot tell: the group makes no progress in %(partitions)s, but its lag may be "
                "only transaction markers and aborted messages",
                partitions=format_list(map(str, progress.doubtful)),
            ),
            tr("These offsets could not be read. The check needs Read permission on the topic"),
        )
    reads = sum(each.consumed or 0 for each in progress.paces)
    writes = progress.produced
    is_behind = any(each.is_behind for each in progress.paces)
    has_advanced = bool(progress.paces) and progress.is_complete
    if not has_advanced or (is_behind and reads <= writes):
        return CheckResult(
            _SPEED,
            None,
            tr(
                "Cannot tell from the commits of %(seconds)s seconds",
                seconds=f"{found.seconds:.0f}",
            ),
            tr(
                "To observe for longer, run kavka doctor --group %(name)s --seconds %(seconds)s",
                name=shlex.quote(found.now.group.name),
                seconds=max(_LONGER_SECONDS, round(2 * found.seconds)),
            ),
        )
    if found.uncommitted or found.now.is_partial:
        return CheckResult(
            _SPEED,
            None,
            tr(
                "Consuming %(consumed)s messages/s and producing %(produced)s, but the lag of some "
                "partitions is unknown",
                consumed=format_number(reads),
                produced=format_number(writes),
            ),
        )
    if is_behind:
        left = found.now.total / (reads - writes)
        return CheckResult(
            _SPEED,
            True,
            tr(
                "Consuming %(consumed)s messages/s and producing %(produced)s: the group will "
                "catch up in %(seconds)s seconds",
                consumed=format_number(reads),
                produced=format_number(writes),
                seconds=format_number(left),
            ),
        )
    return CheckResult(_SPEED, True, tr("Yes: the commits follow the newest messages"))


def _describe_growth(found: GroupObservation, slow: Sequence[Pace]) -> str:
    text = tr(
        "Consuming %(consumed)s messages/s and producing %(produced)s: the lag is growing",
        consumed=format_number(sum(each.consumed or 0 for each in slow)),
        produced=format_number(sum(each.produced for each in slow)),
    )
    names = [str(tp) for each in slow for tp in each.partitions]
    if len(names) == len(found.now.partitions):
        return text
    return tr("%(name)s (%(series)s)", name=text, series=format_list(names))


def _describe_stall(found: GroupObservation) -> tuple[str, str]:
    """Return the finding and the advice for a group with stalled partitions."""
    seconds = f"{found.seconds:.0f}"
    is_share = found.now.group.type == SHARE
    if found.progress.paces:
        names = format_list(map(str, found.progress.stalled))
        text = tr("The group makes no progress in %(partitions)s", partitions=names)
    elif is_share:
        text = tr("No messages were acknowledged in %(seconds)s seconds", seconds=seconds)
    else:
        text = tr(
            "No offsets were committed in %(seconds)s seconds, while %(produced)s messages/s "
            "were produced",
            seconds=seconds,
            produced=format_number(found.progress.produced),
        )
    advice = tr(
        "The consumers may be blocked on another system or failing repeatedly on the same "
        "message. Check their logs"
    )
    return text, _STUCK_SHARE_CONSUMER if is_share else advice


def _scaling_advice(now: GroupLag) -> str:
    if now.group.type == SHARE:
        return tr("Add consumers: a share group can have more consumers than partitions")
    if not now.group.members:
        return tr("Speed up the consumers, or add more")
    busy = sum(bool(each.assigned_partitions()) for each in now.group.members)
    assigned = sum(each.member is not None and each.topic is not None for each in now.partitions)
    if busy < assigned:
        return tr(
            "Add consumers: up to %(partitions)s can work in parallel, and the group currently "
            "uses %(consumers)s",
            partitions=assigned,
            consumers=busy,
        )
    return tr(
        "Every partition already has its own consumer. Speed up the consumers or add partitions"
    )


def _check_skew(found: GroupObservation, first: PartitionLag) -> CheckResult:
    """Check the partition with the largest lag."""
    share = (first.lag or 0) / found.now.total
    if share < _HOT_SHARE:
        return CheckResult(
            _HOT,
            True,
            tr(
                "No: the largest lag is in %(partition)s, which has %(share)s of the total",
                partition=_name(first),
                share=f"{share:.0%}",
            ),
        )
    text = tr(
        "%(share)s of the lag is in %(partition)s", share=f"{share:.0%}", partition=_name(first)
    )
    if first.client_id:
        text = tr(
            "%(summary)s, consumed by %(client)s at %(host)s",
            summary=text,
            client=first.client_id,
            host=first.host,
        )
    slow = [tp for each in found.progress.paces if each.is_slow for tp in each.partitions]
    if topic_partition_of(first) not in (*found.progress.stalled, *slow):
        return CheckResult(_HOT, None, text)
    return CheckResult(
        _HOT,
        False,
        text,
        _STUCK_SHARE_CONSUMER
        if found.now.group.type == SHARE
        else tr(
            "Most messages may share one key, or the partition's consumer is stuck and needs a "
            "restart"
        ),
    )


def _check_coverage(now: GroupLag, never: list[str], unread_messages: list[str]) -> CheckResult:
    """Check that the group reads all partitions of its topics.

    Both lists name partitions without a committed offset. The partitions in ``never`` are not
    assigned to any member. The partitions in ``unread_messages`` contain messages.
    """
    if never:
        return CheckResult(
            _ALL,
            None,
            tr("The group has never consumed %(partitions)s", partitions=format_list(never)),
            tr("Ignore this if it is intended. Messages in these partitions do not count as lag"),
        )
    readers = bool(now.group.members) and now.group.state not in REBALANCING
    assigned = {tp for member in now.group.members for tp in member.assigned_partitions()}
    unread = [
        _name(e)
        for e in now.partitions
        if readers and counted_lag(e.lag or 0) and topic_partition_of(e) not in assigned
    ]
    idle = sum(not each.assigned_partitions() for each in now.group.members)
    if unread:
        return CheckResult(
            _ALL,
            False,
            tr("No consumer is assigned to %(partitions)s", partitions=format_list(unread)),
            tr("If the group no longer subscribes to the topic, delete its offsets for that topic"),
        )
    if not now.group.members:
        return CheckResult(_ALL, None, tr("Unknown: no active consumers have joined the group"))
    uncommitted = [_name(e) for e in now.partitions if e.topic is not None and e.offset is None]
    if uncommitted:
        return CheckResult(
            _ALL,
            None,
            tr(
                "All are assigned, but %(count)s of %(total)s have no committed offset: "
                "%(partitions)s",
                count=len(uncommitted),
                total=len(now.partitions),
                partitions=format_list(uncommitted),
            ),
            tr(
                "Their lag is unknown. The consumers may not commit offsets, or may be waiting "
                "for new messages (auto.offset.reset=latest)"
            )
            if unread_messages
            else tr("This is normal, because these partitions contain no messages"),
        )
    text = tr("Yes. Idle consumers: %(count)s", count=idle) if idle else tr("Yes")
    return CheckResult(_ALL, True, text)


def _check_offsets(found: GroupObservation) -> CheckResult:
    is_share = found.now.group.type == SHARE
    expired, doubtful, beyond = [], [], []
    for each in found.now.partitions:
        tp = topic_partition_of(each)
        if tp is None or each.offset is None:
            continue
        gone = found.starts.get(tp, 0) - each.offset
        if 0 < gone <= MARKERS and not is_share:
            doubtful.append(_name(each))
        elif gone > 0:
            expired.append(f"{_name(each)} ({format_number(gone)})")
        elif each.end is not None and each.offset > each.end:
            beyond.append(f"{_name(each)} ({each.offset} > {each.end})")
    if beyond:
        return CheckResult(
            _WITHIN,
            False,
            tr(
                "Offsets are past the log end in %(partitions)s. The topic was re-created or has "
                "lost data",
                partitions=format_list(beyond),
            ),
            tr("Reset the group's offsets to where it should resume"),
        )
    if expired:
        return CheckResult(
            _WITHIN,
            False,
            tr(
                "Messages were deleted before the group consumed them: %(partitions)s",
                partitions=format_list(expired),
            ),
            tr("The group skips the deleted messages. Raise retention.ms to keep messages longer")
            if is_share
            else tr(
                "Consumers resume according to auto.offset.reset. With auto.offset.reset=none, "
                "they stop until you reset the offsets. Raise retention.ms to keep messages "
                "longer"
            ),
        )
    if doubtful:
        text = tr(
            "Cannot tell: one unread offset was deleted in %(partitions)s, but it may have been a "
            "transaction marker",
            partitions=format_list(doubtful),
        )
        return CheckResult(_WITHIN, None, text)
    if found.now.is_partial:
        return CheckResult(_WITHIN, None, tr("Unknown: some partitions are unavailable"))
    return CheckResult(_WITHIN, True, tr("Yes"))


def _check_transactions(found: GroupObservation) -> CheckResult:
    held = []
    at_transaction = []
    waiting = []
    for each in found.now.partitions:
        tp = topic_partition_of(each)
        stable = None if tp is None else found.stable.get(tp)
        if tp is None or stable is None or each.end is None or stable >= each.end:
            continue
        held.append(each)
        if each.offset is None:  # its consumer may be anywhere
            is_at_transaction = True
            is_waiting = _blocks_from_the_start(found, tp)
        else:
            readable = stable - each.offset - found.gaps.get(tp, Gap()).size
            is_at_transaction = bool(counted_lag(each.lag or 0)) and readable <= MARKERS
            is_waiting = is_at_transaction and tp in found.progress.stalled
        if is_at_transaction:
            at_transaction.append(each)
        if is_waiting:
            waiting.append(each)
    if waiting:
        text = tr(
            "An open transaction is blocking consumers with isolation.level=read_committed in "
            "%(partitions)s",
            partitions=format_list(map(_name, waiting)),
        )
        return CheckResult(_TRANSACTION, False, text, _abort_advice(waiting[0]))
    if uncommitted := [each for each in at_transaction if each.offset is None]:
        text = tr(
            "Possibly: a transaction is open in %(partitions)s, where the group has no committed "
            "offset. Consumers with isolation.level=read_committed cannot read past it",
            partitions=format_list(map(_name, uncommitted)),
        )
        return CheckResult(_TRANSACTION, None, text, _abort_advice(uncommitted[0]))
    if at_transaction and not found.progress.paces:
        names = format_list(map(_name, at_transaction))
        text = tr("Cannot tell: a transaction is open in %(partitions)s", partitions=names)
        return CheckResult(_TRANSACTION, None, text)
    if held:
        names = format_list(map(_name, held))
        return CheckResult(
            _TRANSACTION,
            True,
            tr("No, although a transaction is open in %(partitions)s", partitions=names),
        )
    if found.now.is_partial:
        return CheckResult(_TRANSACTION, None, tr("Unknown: some partitions are unavailable"))
    return CheckResult(_TRANSACTION, True, tr("No"))


def _blocks_from_the_start(found: GroupObservation, tp: TopicPartition) -> bool:
    """Return whether a partition begins with a transaction that has been open for long."""
    stable = found.stable[tp]
    first_recent = found.recent.get(tp, stable)
    is_old = first_recent < 0 or first_recent > stable
    return is_old and found.starts.get(tp) == stable


def _abort_advice(blocked: PartitionLag) -> str:
    return tr(
        "The transaction is aborted when its transaction.timeout.ms expires. To abort it sooner, "
        "use the console's Transactions page or kavka transactions forceTerminateTransaction. If "
        "it is not listed, run kavka transactions find-hanging --topic %(topic)s, then kavka "
        "transactions abort",
        topic=blocked.topic,
    )
