"""Commands take few round trips and bytes, however many items they handle."""

import asyncio
import json
import os
from contextlib import closing

import pytest

from kavka.client.admin.groups import committed_offsets
from kavka.client.admin.topics import NewTopic, create_topics, metadata
from kavka.client.connection import ClusterClient
from kavka.client.consumer.subscription import Subscription
from kavka.client.consumer.tail import TailReader
from kavka.client.pipelining import Window, pipelined
from kavka.client.producer import Producer, ProducerRecord
from kavka.client.properties import producer_properties
from kavka.client.registry.transport import HttpTransport
from kavka.client.topic_writer import TopicWriter
from kavka.protocol.messages.k00_produce import ProduceRequest
from kavka.protocol.messages.k01_fetch import FetchRequest
from kavka.protocol.topics import TopicPartition
from tests.copying.helpers import await_end, transact, transactional
from tests.support import secured
from tests.support.admin import run_admin
from tests.support.broker_process import free_port, running_broker
from tests.support.browser import Browser
from tests.support.cli import kavka, run
from tests.support.round_trips import count_round_trips


def test_only_sequential_requests_count_as_round_trips(broker):
    async def three_requests(cluster):
        for _ in range(3):
            await metadata(cluster, [])
            await asyncio.to_thread(int)

    async def fifty_at_once(cluster):
        await asyncio.gather(*(three_requests(cluster) for _ in range(50)))

    with count_round_trips() as traffic:
        run_admin(broker, fifty_at_once)
    assert traffic.requests == {"ApiVersions": 1, "Metadata": 150}
    assert traffic.round_trips == 5  # with connecting and ApiVersions


def counted(broker, command):
    """Run a command that must succeed, and return its output lines and its traffic."""
    with count_round_trips() as traffic:
        done = kavka(broker, command)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines(), traffic


def fill(broker, topic, partitions, batches):
    """Write batches of one 50 kB record, which starts with its partition and offset."""

    async def write(cluster):
        producer = Producer(cluster)
        for offset in range(batches):
            values = {p: f"{p}:{offset}".encode().ljust(50_000) for p in partitions}
            await producer.write(
                {TopicPartition(topic, p): [ProducerRecord(v)] for p, v in values.items()}
            )

    kavka(broker, f"topics create {topic} -p {max(partitions) + 1}").check_returncode()
    run_admin(broker, write)


def test_a_window_follows_the_measured_time():
    window = Window(10, 100, seconds=2)
    sizes = []
    for elapsed in (0, 1, 1, 4, 60):
        window.adapt(elapsed)
        sizes.append(window.size)
    assert sizes == [40, 80, 100, 50, 10]


def test_a_pipeline_raises_the_first_items_error_once_its_calls_have_ended():
    ended, yielded = [], []

    async def call(number):
        for _ in range(5 - number):
            await asyncio.sleep(0)
        ended.append(number)
        if number >= 2:
            raise ValueError(number)

    async def consume():
        async for number, _ in pipelined(call, range(100), at_most=4):
            yielded.append(number)

    with pytest.raises(ValueError, match="2"):
        asyncio.run(consume())
    assert ended == [3, 2, 1, 0]
    assert yielded == [0, 1]


def test_many_groups_are_reset_and_described(broker, topic):
    fill(broker, topic, [0], 1)
    names = [f"many-{number:03}" for number in range(100)]
    groups = " ".join(names)
    lines, traffic = counted(
        broker, f"groups reset-offsets {groups} -t {topic} --to-latest --execute"
    )
    assert [line.split() for line in lines[2:]] == [[name, topic, "0", "1"] for name in names]
    assert traffic.round_trips < 2 * len(names), traffic  # with retries while coordinators load
    lines, traffic = counted(broker, f"groups describe {groups}")
    assert [line.split()[0] for line in lines if topic in line] == names
    assert traffic.round_trips <= 12, traffic


def test_a_denied_reset_leaves_the_later_groups_unchanged(broker, topic, tmp_path):
    fill(broker, topic, [0], 1)
    allow = "acls add --allow-principal User:alice --operation"
    kavka(broker, f"{allow} Read -t {topic} -g a -g c").check_returncode()
    kavka(broker, f"{allow} Describe -g b").check_returncode()
    file = secured.client_file("alice", tmp_path / "alice.properties")
    login = f"-b {secured.sasl_address(broker)} --command-config {file}"
    done = run(*f"groups reset-offsets a b c -t {topic} --to-latest --execute {login}".split())
    assert done.returncode == 1
    committed = run_admin(broker, lambda cluster: committed_offsets(cluster, "abc"))
    assert [name for name, offsets in committed.items() if offsets] == ["a"]


def test_many_topics_are_altered_and_their_acls_listed(broker):
    names = [f"altered-{number:02}" for number in range(40)]
    run_admin(broker, lambda cluster: create_topics(cluster, [NewTopic(name, 1) for name in names]))
    lines, traffic = counted(broker, "topics alter --topic altered-.* --config retention.ms=5000")
    assert lines == [f"Completed updating config for topic {name}." for name in names]
    assert traffic.round_trips <= 13, traffic
    _, traffic = counted(broker, "acls list -t " + " -t ".join(names))
    assert traffic.round_trips <= 7, traffic


def test_a_wide_topic_is_consumed_and_searched(broker, topic):
    fill(broker, topic, range(48), 3)
    consume = f"consume {topic} --from-beginning"
    _, traffic = counted(broker, f"{consume} -n 10 -g {topic}")
    assert traffic.bytes_received < 1_200_000, traffic
    _, traffic = counted(broker, f"{consume} -n 1 --command-property fetch.max.bytes=1")
    assert traffic.bytes_received < 100_000, traffic
    lines, traffic = counted(broker, f"{consume} -n 144")
    assert sorted(map(str.strip, lines)) == sorted(
        f"{p}:{at}" for p in range(48) for at in range(3)
    )
    assert traffic.requests["Fetch"] <= 6, traffic
    _, traffic = counted(broker, f"records find {topic} -n 1")
    assert traffic.round_trips <= 13, traffic


def test_small_fetches_alternate_between_busy_partitions(broker, topic):
    fill(broker, topic, [8, 9], 4)

    async def read(cluster):
        reader = TailReader(cluster, Subscription(topic), reset="earliest", broker_bytes=60_000)
        with closing(reader):
            return [tp.partition for _ in range(4) for tp in await reader.poll()]

    assert run_admin(broker, read) == [8, 9, 8, 9]


def delay(monkeypatch, request_type, seconds):
    """Make requests of one type take longer, as transfers do on a narrow link."""
    send = ClusterClient.send

    async def delayed(cluster, request, *args, **kwargs):
        if isinstance(request, request_type):
            await asyncio.sleep(seconds)
        return await send(cluster, request, *args, **kwargs)

    monkeypatch.setattr(ClusterClient, "send", delayed)


def test_a_consumer_that_skips_aborted_records_is_not_idle(broker, topic, monkeypatch):
    kavka(broker, f"topics create {topic} -p 1").check_returncode()
    writer = transactional(broker, topic)
    transact(writer, topic, 1, aborts=True)
    transact(writer, topic, 1, value="committed")
    await_end(broker, topic, 4)
    writer.begin_transaction()  # records that cannot be read yet do not keep it waiting
    writer.produce(topic, "open")
    writer.flush(60)
    delay(monkeypatch, FetchRequest, 0.3)
    options = "--isolation-level read_committed --command-property fetch.max.bytes=1"
    lines, _ = counted(broker, f"consume {topic} --from-beginning --timeout-ms 500 {options}")
    assert lines == ["committed"]


@pytest.mark.parametrize("ending", ["delivery timeout", "signal", None])
def test_a_long_upload_ends_with_the_time_for_retries(broker, topic, monkeypatch, ending):
    async def write(cluster):
        values = {"delivery.timeout.ms": "1"} if ending == "delivery timeout" else {}
        writer = TopicWriter(cluster, topic, producer_properties(values), print)
        if ending == "signal":
            asyncio.get_running_loop().call_later(0.1, writer.stop_retrying, 0)
        return [each.result async for [each] in writer.write([ProducerRecord(b"slow")])]

    fill(broker, topic, [0], 1)
    monkeypatch.setattr("kavka.client.producer._UPLOAD_SECONDS_MIN", 0)
    monkeypatch.setattr("kavka.client.producer._PAUSE", 0.01)
    delay(monkeypatch, ProduceRequest, 10 if ending else 0.2)
    [result] = run_admin(broker, write)
    assert ("The request timed out" in str(result)) if ending else (result == 1)


@pytest.fixture
def bulk_input(tmp_path):
    """A function that makes a 5 MB file the standard input, and returns its lines."""
    lines = [f"{number:0999}" for number in range(5_000)]
    path = tmp_path / "input"
    path.write_text("\n".join(lines))
    original = os.dup(0)

    def attach():
        with path.open() as file:
            os.dup2(file.fileno(), 0)
        return lines

    yield attach
    os.dup2(original, 0)
    os.close(original)


@pytest.mark.parametrize(
    ("limit", "options", "requests"),
    [
        ({}, "", range(20)),
        ({}, "--batch-size 100000", range(50, 53)),
        ({"message.max.bytes": "200000"}, "", range(46)),
        ({"socket.request.max.bytes": "200000"}, "", range(41)),
    ],
)
def test_batches_grow_within_the_limits(tmp_path, bulk_input, limit, options, requests):
    with running_broker(tmp_path / "data", limit) as broker:
        kavka(broker, "topics create bulk -p 1").check_returncode()
        lines = bulk_input()
        _, traffic = counted(broker, f"produce bulk {options}")
        assert traffic.requests["Produce"] in requests, traffic
        assert counted(broker, "consume bulk --from-beginning -n 5000")[0] == lines


@pytest.mark.parametrize("options", ["", "--batch-size 500000"])
def test_a_request_has_a_batch_for_each_partition(broker, topic, bulk_input, monkeypatch, options):
    adapt = Window.adapt  # a busy machine must not look like a narrow link
    monkeypatch.setattr(Window, "adapt", lambda window, elapsed: adapt(window, 0))
    monkeypatch.setattr("kavka.client.batch_sizing._LOOKUP_SECONDS", 60)
    kavka(broker, f"topics create {topic} -p 6").check_returncode()
    bulk_input()
    _, traffic = counted(broker, f"produce {topic} --parallel {options}")
    assert traffic.round_trips <= 9, traffic  # three of them precede the first record


@pytest.mark.parametrize("is_distant", [False, True])
def test_a_load_reaches_all_partitions_unless_round_trips_are_slow(
    broker, topic, bulk_input, monkeypatch, is_distant
):
    adapt = Window.adapt
    monkeypatch.setattr(Window, "adapt", lambda window, elapsed: adapt(window, 0))
    monkeypatch.setattr("kavka.client.batch_sizing._LOOKUP_SECONDS", 60)
    monkeypatch.setattr("kavka.client.batch_sizing._DISTANT_SECONDS", 0 if is_distant else 60)
    kavka(broker, f"topics create {topic} -p 12").check_returncode()
    bulk_input()
    lines, _ = counted(broker, f"produce {topic} --json")
    reached = {json.loads(line)["partition"] for line in lines}
    assert (len(reached) < 12) == is_distant


def test_batches_fit_a_request_limit_that_the_user_cannot_read(tmp_path, bulk_input):
    settings = {"super.users": "User:ANONYMOUS", "socket.request.max.bytes": "200000"}
    with running_broker(tmp_path / "data", secured.settings(["alice"]) | settings) as broker:
        kavka(broker, "acls add --allow-principal User:alice --producer -t bulk").check_returncode()
        kavka(broker, "topics create bulk -p 1").check_returncode()
        file = secured.client_file("alice", tmp_path / "alice.properties")
        login = f"-b {secured.sasl_address(broker)} --command-config {file}"
        bulk_input()
        done = run(*f"produce bulk {login} --command-property delivery.timeout.ms=10000".split())
        assert done.returncode == 0, done.stderr


def test_schemas_are_listed_in_pages_if_the_registry_can(tmp_path, monkeypatch):
    address = f"127.0.0.1:{free_port()}"
    send = HttpTransport.__call__
    targets = []
    has_listing = True

    async def recorded(transport, method, target, body):
        targets.append(target)
        if target.startswith("/schemas") and not has_listing:
            return 404, b""
        return await send(transport, method, target, body)

    monkeypatch.setattr(HttpTransport, "__call__", recorded)
    monkeypatch.setattr("kavka.cli.commands.schemas._PAGE_SIZE", 8)
    command = f"schemas list --deleted --json --schema-registry-url http://{address}".split()
    with running_broker(tmp_path / "data", {"schema.registry.listener": address}):
        registry = Browser(f"http://{address}")
        for number in range(20):
            for schema in ('"int"', '"long"'):
                registry.send("POST", f"/subjects/s{number}/versions", {"schema": schema})
        registry.request("DELETE", "/subjects/s3")
        paged = run(*command).stdout
        assert len(targets) == 6, targets  # two lists of names, three pages and the deleted subject
        assert [each["version"] for each in json.loads(paged)] == [2] * 20
        has_listing = False
        assert run(*command).stdout == paged
