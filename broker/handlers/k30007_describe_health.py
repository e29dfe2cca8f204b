"""DescribeHealth (private API): this broker's health indicators.

Reports the state of the ZooKeeper connection, offline and slow log directories, the effects of the
capacity policy, the earliest certificate expiry and the bandwidth limit. Requires Describe or
ClusterAction on the cluster. Starting a scrubbing pass or removing deleted files requires Alter.
On request, it also tests whether other registered brokers respond.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from kavka import __version__
from kavka.audit.log import audit
from kavka.broker.cluster.peer_probe import probe_peers
from kavka.broker.console_host.data import can_evaluate_alarms
from kavka.broker.handlers.broker_rules import describe_rules
from kavka.broker.health.inspections import inspect
from kavka.broker.health.registry import inspect_registry
from kavka.broker.security.authorization import (
    CLUSTER_NAME,
    Operation,
    Resource,
    require_cluster,
    would_allow,
)
from kavka.config.override_notices import describe_rejected
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k30007_describe_health import (
    ConfiguredFactor,
    DescribeHealthRequest,
    DescribeHealthResponse,
    ExpiringCertificate,
    ReplicaRange,
    ScrubStatus,
    ShortIsr,
    StandingProblem,
    ZooKeeperState,
)
from kavka.protocol.topics import FACTOR_SETTINGS
from kavka.replication.replicas.isr_writer import MAX_DELAY_SECONDS
from kavka.runtime.clock_jumps import GuardedClock
from kavka.storage.loading.lost_head import accepted_head
from kavka.storage.log.damage import damage_in

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.requests.request import Request
    from kavka.broker.share.fetch.partition import SharePartition
    from kavka.replication.partitions.partition import Partition
    from kavka.storage.log.log import Log

_PLACES_MAX: Final = 20
_REPLICAS_MAX: Final = 1_000
_RANGES_MAX: Final = 5  # per partition
_BUSIEST_CLIENTS: Final = 3
_METADATA_AGE_SECONDS: Final = MAX_DELAY_SECONDS + 30  # an ISR's announcement, and a slow client


async def handle(
    broker: "Broker", request: "Request", body: DescribeHealthRequest
) -> DescribeHealthResponse:
    if body.start_scrub:
        require_cluster(broker, request, Operation.ALTER)
        audit(request, "StartScrub", f"Cluster:{CLUSTER_NAME}")
        for scrub in broker.logs.scrubber.directories.values():
            scrub.request()
    elif not would_allow(broker, request, Operation.CLUSTER_ACTION, Resource.CLUSTER, CLUSTER_NAME):
        require_cluster(broker, request, Operation.DESCRIBE)
    if body.remove_deleted:
        require_cluster(broker, request, Operation.ALTER)
        audit(request, "RemoveDeletedFiles", f"Cluster:{CLUSTER_NAME}")
        await broker.capacity.trimmer.remove_deleted()
    slow: list[str] = []
    if body.skip_disks:
        zookeeper = await _zookeeper_state(broker)
    else:
        zookeeper, slow, _, _ = await asyncio.gather(
            _zookeeper_state(broker),
            broker.logs.directories.slow_paths(),
            broker.logs.key_manager.audit.refresh(),
            inspect_registry(broker),
        )
    failures = [each.offline for each in broker.logs.directories if each.offline is not None]
    response = DescribeHealthResponse(
        failed_directories=len(failures),
        deleted_segments=broker.capacity.deleted_segments,
        broker_id=broker.node_id,
        zookeeper=zookeeper,
        short_isrs=_reported_isrs(broker, request, _is_short),
        expanded_isrs=_reported_isrs(broker, request, partial(_is_expanded, broker)),
        missing_heads=_missing_heads(broker, request)[:_REPLICAS_MAX],
        copied_partitions=_copied_partitions(broker, request)[:_REPLICAS_MAX],
        directory_failures=failures,
        slow_directories=slow,
        capacity_rejections=broker.capacity.rejection_reasons(),
        version=__version__,
        machine=broker.listeners.machine or "",
        has_console=can_evaluate_alarms(broker),
        configured_factors=[
            ConfiguredFactor(topic=topic, replication_factor=broker.config.get_int(setting))
            for topic, setting in FACTOR_SETTINGS.items()
        ],
    )
    _add_truncations(broker, request, response)
    _add_damage(broker, request, response)
    _add_saturation(broker, response)
    _add_settings(broker, request, response)
    _add_dead_letters(broker, request, response)
    _add_standing_problems(broker, request, response)
    if body.with_capacity:
        response.capacity = await broker.capacity.report(broker.clock.wall_ms())
    if body.with_reach:
        response.excessive_reach = await broker.capacity.excessive_reach()
    if body.probe_brokers and broker.peers is not None:
        responding = await probe_peers(broker.peers, broker.metadata, body.probe_brokers)
        response.responding_brokers = responding
        response.has_probed = True
    if broker.rollback is not None:
        response.zookeeper_problem = broker.rollback.problem or ""
    if zookeeper is ZooKeeperState.CONNECTED and broker.store_monitor is not None:
        response.zookeeper_servers_down = await broker.store_monitor.servers_down()
    await _add_security(broker, response)
    bandwidth, _ = broker.quota_manager.bandwidths()
    if bandwidth is not None:
        response.bandwidth = int(bandwidth)
    if isinstance(broker.clock, GuardedClock):  # after all waits, which would look like skew
        response.wall_ms = broker.clock.wall_ms()
        response.clock_jump_ms = broker.clock.jump_ms()
    return response


def _add_standing_problems(
    broker: "Broker", request: "Request", report: DescribeHealthResponse
) -> None:
    inspect(broker)
    may_see_details = any(  # which can name any topic, user or setting
        would_allow(broker, request, operation, Resource.CLUSTER, CLUSTER_NAME)
        for operation in (Operation.ALTER, Operation.CLUSTER_ACTION)
    )
    report.problems = [
        StandingProblem(kind=kind.value, details=details if may_see_details else [])
        for kind, details in broker.problems
    ]


async def _add_security(broker: "Broker", report: DescribeHealthResponse) -> None:
    report.certificates = [
        ExpiringCertificate(
            listener=name,
            expires_ms=int(each.until.timestamp() * 1000),
            certificate=each.certificate,
        )
        for name, each in broker.tls.first_to_expire().items()
    ]
    report.certificate_expires_ms = min(
        (each.expires_ms for each in report.certificates), default=-1
    )
    report.security_problems = broker.tls.problems() + await broker.authentication.problems()


def _add_settings(broker: "Broker", request: "Request", report: DescribeHealthResponse) -> None:
    config = broker.config
    control_plane = (config.get_optional_str("control.plane.listener.name") or "").upper()
    report.listeners = [name for name in broker.advertised_endpoints if name != control_plane]
    traffic = broker.network.manager.traffic
    report.unused_listeners = [name for name in report.listeners if not traffic[name].bytes_in]
    report.rejected_settings = len(config.rejected)
    may_see_values = any(
        would_allow(broker, request, operation, Resource.CLUSTER, CLUSTER_NAME)
        for operation in (Operation.DESCRIBE_CONFIGS, Operation.CLUSTER_ACTION)
    )
    if may_see_values:
        report.rules = describe_rules(broker)
        report.setting_problems = [
            describe_rejected(config, broker.node_id, each)
            for each in config.rejected[:_PLACES_MAX]
        ]


def _add_truncations(broker: "Broker", request: "Request", report: DescribeHealthResponse) -> None:
    alarms = broker.logs.truncated.alarms()
    report.truncated_bytes = broker.logs.truncated.size
    report.truncated_partitions = len({partition for partition, _ in alarms})
    report.truncated_places = [
        place for each, place in alarms[:_PLACES_MAX] if _may_see(broker, request, each.topic)
    ]


def _add_damage(broker: "Broker", request: "Request", report: DescribeHealthResponse) -> None:
    damaged = broker.logs.damaged()
    failed = (each for each in broker.replicas if each.repair.failure)
    damaged += [e.log for e in failed if e.repair.is_outdated and not e.log.is_damaged]
    report.damaged_partitions = len(damaged)
    visible = [log for log in damaged if _may_see(broker, request, log.topic_partition.topic)]
    report.damaged_places = [_damage_of(broker, log) for log in visible[:_PLACES_MAX]]
    for log in visible[:_REPLICAS_MAX]:
        if found := [each for _, each in damage_in(log.segments, log.log_end_offset)]:
            last = max(found[-1].base_offset, found[-1].last_offset)
            report.damaged_ranges.append(_range(log, found[0].base_offset, last))
    report.repairs = broker.replicas.repairer.repaired if broker.replicas.repairer else 0
    report.scrubs = [
        ScrubStatus(
            path=path,
            state="offline" if each.directory.offline else "running" if each.is_running else "idle",
            ended_ms=each.ended_ms,
            verified_bytes=each.verified_bytes,
            is_off=broker.config.get_int("log.scrub.interval.ms") < 0,
        )
        for path, each in broker.logs.scrubber.directories.items()
    ]


def _damage_of(broker: "Broker", log: "Log") -> str:
    """Describe a log's damaged offsets, and the state of their repair."""
    ranges = [
        f"{each.base_offset} to {max(each.base_offset, each.last_offset)}"
        for _, each in islice(damage_in(log.segments, log.log_end_offset), _RANGES_MAX + 1)
    ]
    offsets = ", ".join(ranges[:_RANGES_MAX]) + " and more" * (len(ranges) > _RANGES_MAX)
    topic, index = log.topic_partition
    state = "no other replica"
    if (replica := broker.replicas.partitions_of(topic).get(index)) and len(replica.replicas) > 1:
        failure = replica.repair.failure
        state = f"repair failed: {failure:.300}" if failure else "being repaired"
    if not ranges:
        return f"{log.directory} is outdated, and stays out of the ISR ({state})"
    return f"{log.directory} offsets {offsets} ({state})"


def _missing_heads(broker: "Broker", request: "Request") -> list[ReplicaRange]:
    """Return the oldest offsets that replicas lack, where that does not count as damage."""
    return [
        _range(each.log, head[0], head[-1])
        for each in broker.replicas
        if len(each.replicas) > 1
        and (head := accepted_head(each.log))
        and _may_see(broker, request, each.topic)
    ]


def _copied_partitions(broker: "Broker", request: "Request") -> list[str]:
    """Return the partitions whose whole log this broker is copying from another."""
    return [
        f"{each.topic}-{each.index}"
        for each in broker.replicas
        if each.repair.is_copying and not each.is_leader and _may_see(broker, request, each.topic)
    ]


def _range(log: "Log", first: int, last: int) -> ReplicaRange:
    topic, index = log.topic_partition
    return ReplicaRange(topic=topic, partition=index, first_offset=first, last_offset=last)


def _may_see(broker: "Broker", request: "Request", topic: str) -> bool:
    return would_allow(broker, request, Operation.DESCRIBE, Resource.TOPIC, topic)


def _add_saturation(broker: "Broker", report: DescribeHealthResponse) -> None:
    saturation = broker.scheduler.saturation
    ratio, clients = saturation.report(_BUSIEST_CLIENTS)
    report.saturation = round(ratio * 100)
    report.saturated_ms = round(saturation.total_seconds * 1000)
    report.busiest_clients = [
        f"{client_id!r} ({principal!r:.200}, {host}) {share * 100:.0f} %"
        for (principal, client_id, host), share in clients
    ]


def _add_dead_letters(broker: "Broker", request: "Request", report: DescribeHealthResponse) -> None:
    manager = broker.share_partitions_if_used
    waiting = [] if manager is None else manager.with_dead_letter_problems()
    report.dead_letter_partitions = len(waiting)
    visible = (
        f"group {each.key.group_id!r:.200}, partition {each.partition.topic_partition}: "
        f"{_dead_letter_problem(broker, request, each)}"
        for each in waiting
        if would_allow(broker, request, Operation.DESCRIBE, Resource.GROUP, each.key.group_id)
        and would_allow(broker, request, Operation.DESCRIBE, Resource.TOPIC, each.partition.topic)
    )
    report.dead_letter_problems = list(islice(visible, _PLACES_MAX))


def _dead_letter_problem(
    broker: "Broker", request: "Request", share: "SharePartition"
) -> str | None:
    topic = broker.group_configs.get(share.key.group_id).errors_deadletterqueue_topic_name
    if _may_see(broker, request, topic):
        return share.dead_letter_problem
    return "cannot write to a topic that you may not describe"


def _is_short(partition: "Partition") -> bool:
    return len(partition.isr.members) < len(partition.replicas)


def _is_expanded(broker: "Broker", partition: "Partition") -> bool:
    """Return whether a follower has joined the ISR, and a client's metadata may not show it.

    The client has read its metadata before this report, and perhaps from another broker.
    """
    if broker.clock.monotonic() - partition.isr.expanded_at < _METADATA_AGE_SECONDS:
        return True
    announced = broker.metadata.partition(partition.topic, partition.index)
    if announced is None or announced.zk_version >= partition.isr.partition_epoch:
        return False
    return any(each not in announced.isr for each in partition.isr.members)


def _reported_isrs(
    broker: "Broker", request: "Request", is_selected: "Callable[[Partition], bool]"
) -> list[ShortIsr]:
    """Return the leader's own view of some of its partitions.

    Metadata responses repeat the controller's last update. That follows an ISR change only after
    several seconds, and never reaches a cut-off broker.
    """
    return [
        ShortIsr(
            topic=each.topic,
            partition=each.index,
            leader_epoch=each.leader_epoch,
            isr=list(each.isr.members),
            min_isr=each.min_isr,
            expected_replicas=broker.replicas.expected_replicas(each),
        )
        for each in broker.replicas
        if each.is_leader and is_selected(each) and _may_see(broker, request, each.topic)
    ]


async def _zookeeper_state(broker: "Broker") -> ZooKeeperState:
    monitor = broker.store_monitor
    if monitor is None:
        return ZooKeeperState.NOT_USED
    if await monitor.probe():
        return ZooKeeperState.CONNECTED
    return ZooKeeperState.SLOW if monitor.is_connected else ZooKeeperState.DISCONNECTED


def error_response(code: ErrorCode, body: DescribeHealthRequest) -> DescribeHealthResponse:
    return DescribeHealthResponse(error_code=code)
