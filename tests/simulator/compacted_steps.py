"""Steps and checks for tests of a compacted topic in a simulated cluster."""

from kavka.protocol.messages.k44_incremental_alter_configs import IncrementalAlterConfigsResponse
from kavka.protocol.records.batch import Record, build_batch, read_header
from tests.simulator.cluster import TP, Cluster
from tests.simulator.compacted import ALL_BROKERS, TOPIC, config_change
from tests.simulator.damage import overwrite, segment_files
from tests.simulator.steps import kill, pass_time, start, state, step_until
from tests.support.logs import records

HOME = "/data/t-0"
KEYS = [b"<live %02d>" % number for number in range(12)]
TRANSACTION = {"producer_id": 7, "producer_epoch": 0, "transactional": True}


def compacted(retention_ms=1000, age_ms=0, *, fills=True, **settings):
    """Return a cluster with a key to delete, followed by several segments of live keys."""
    settings.setdefault("log_cleanup_policy", "compact")
    cluster = Cluster(
        log_retention_ms="-1",
        log_cleaner_enable="true",
        log_cleaner_backoff_ms="400",
        log_cleaner_min_cleanable_ratio="0.01",
        log_cleaner_dedupe_buffer_size="2000000",
        log_cleaner_delete_retention_ms=str(retention_ms),
        replica_fetch_max_bytes="1500",
        **settings,
    )
    cluster.age_ms = age_ms
    if fills:
        fill(cluster)
    return cluster


def fill(cluster):
    append(cluster, (b"gone", b"<deleted>"), (b"stays", b"<neighbour>"))
    for key in KEYS:
        append(cluster, (key, bytes(1000)))
    pass_time(cluster, 6)  # the high watermarks are checkpointed


def append(cluster, *pairs, **how):
    node = cluster.nodes[state(cluster).leader]
    now = node.clock.wall_ms() - cluster.age_ms
    records = [Record(index, now, *pair) for index, pair in enumerate(pairs)]
    batch = bytearray(build_batch(records, base_offset=0, **how))
    node.process.loop.call_soon(node.process.broker.replicas.append_internal, *TP, batch)
    pass_time(cluster, 0.05)


def await_copies(cluster):
    """Wait until the ISR has all records, as ``append`` may return before a slow fetch."""
    cluster.wait(lambda: len({cluster.log(each).log_end_offset for each in cluster.isr()}) == 1)


def leave_behind(cluster, number):
    """Kill a broker once it has all records so far."""
    await_copies(cluster)
    kill(cluster, number)


def churn(cluster, rounds=12):
    """Keep the cleaners busy, by default for longer than they keep tombstones."""
    for _ in range(rounds):
        append(cluster, (b"filler", bytes(2500)))
        pass_time(cluster, 0.4)


def delete_key(cluster):
    append(cluster, (b"gone", None))
    churn(cluster)


def miss_tombstone(cluster, *numbers):
    kill(cluster, *numbers)
    delete_key(cluster)
    assert b"gone" not in stored(cluster, state(cluster).leader)


def stored(cluster, number):
    return b"".join(file.content() for file in segment_files(cluster.nodes[number], TP))


def values(log):
    """Return the latest value of each key that has not been deleted."""
    found, offset = {}, log.log_start_offset
    while batch := log.read(offset, 1, log.log_end_offset).view():
        header = read_header(batch)
        if not header.is_control:
            found |= {each.key: each.value for each in records(batch)}
        offset = header.next_offset
    return {key: value for key, value in found.items() if value is not None}


def has_live_keys(cluster, number):
    return all(key in stored(cluster, number) for key in (*KEYS, b"<neighbour>"))


def assert_converges(cluster, *numbers):
    cluster.wait(lambda: cluster.isr() == set(numbers), 60)
    churn(cluster, 4)
    for number in numbers:
        assert has_live_keys(cluster, number) and not cluster.log(number).is_damaged
        assert b"<deleted>" not in stored(cluster, number)


def was_replaced(cluster, number):
    return any(name.startswith("truncated") for name in cluster.nodes[number].fs.listdir(HOME))


def await_cleaner(cluster):
    """Let a compaction end, whose copy of a segment would replace later damage."""
    pass_time(cluster, 2)


def spoil(cluster, number, text):
    file = next(e for e in segment_files(cluster.nodes[number], TP) if text in e.content())
    overwrite(file, file.content().index(text), b"!")
    if log := cluster.nodes[number].log(TP):
        log.old_before = log.log_end_offset
    return file


def scrub(cluster, number):
    process = cluster.nodes[number].process
    process.loop.call_soon(process.broker.logs.scrubber.directories["/data"].request)


def configure(cluster, overrides):
    for node in cluster.nodes.values():
        node.settings |= overrides


def throttle(cluster, side, rate):
    for name, value, resource in (("rate", str(rate), ALL_BROKERS), ("replicas", "*", TOPIC)):
        request = config_change(f"{side}.replication.throttled.{name}", value, resource)
        response = cluster.call(cluster.controller(), request, IncrementalAlterConfigsResponse, 0)
        assert not response.responses[0].error_code


def restart(cluster, number):
    kill(cluster, number)
    start(cluster, number)


def copy_slowly(cluster):
    """Give broker 3 a new disk, and wait until it has the first batch again."""
    node = cluster.nodes[3]
    kill(cluster, 3)
    node.replace_disk()
    node.start()
    # A follower fetches as soon as it has its role, which can be before it is ready.
    step_until(cluster, lambda: node.log(TP) and node.log(TP).log_end_offset)
    cluster.network.cut(1, 3)
    cluster.wait(lambda: node.is_ready)
    assert b"<neighbour>" in stored(cluster, 3)
    assert not has_live_keys(cluster, 3)


def upgrade(cluster, number):
    """Restart a broker without its compaction bounds, and let it lead."""
    kill(cluster, number)
    cluster.nodes[number].fs.unlink(f"{HOME}/compaction-bounds")
    cluster.nodes[number].settings["log.cleaner.enable"] = "false"
    start(cluster, number)
    cluster.wait(lambda: cluster.isr() == {1, 2, 3})
    assert cluster.zookeeper.elect(cluster.tps)
    cluster.wait(lambda: cluster.leads(number))


def commit_long_transaction(cluster):
    append(cluster, (b"txn", b"<superseded>"), base_sequence=0, **TRANSACTION)
    for number in range(20):
        append(cluster, (b"pad%d" % number, bytes(1000)))
    append(cluster, (b"\0\0\0\1", bytes(6)), control=True, **TRANSACTION)
    churn(cluster, 4)


def miss_commit_marker(**settings):
    """Return a cluster whose stopped broker 3 has a transaction that the others have compacted."""
    cluster = compacted(
        fast_failover_enable="false",
        zookeeper_session_timeout_ms="2000",
        producer_id_expiration_ms="1000",
        producer_id_expiration_check_interval_ms="500",
        **settings,
    )
    commit_long_transaction(cluster)
    kill(cluster, 3)
    cluster.nodes[3].replace_disk()
    cluster.nodes[3].start()
    cluster.wait(lambda: cluster.nodes[3].is_ready and b"<superseded>" in stored(cluster, 3))
    kill(cluster, 3)
    append(cluster, (b"txn", b"new"))
    churn(cluster, 20)
    return cluster
