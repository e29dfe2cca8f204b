"""The properties and classes of the console consumer and producer, and what they live through."""

import asyncio
import io
import json
import random
import struct
import subprocess
import sys
from contextlib import closing

import fastavro
import pytest

from kavka.cli.script_mode import as_script
from kavka.client.admin import topics
from kavka.client.consumer.assignors import assign
from kavka.client.consumer.group import GroupReader
from kavka.client.consumer.subscription import Subscription
from kavka.client.consumer.tail import TailReader, take_records
from kavka.client.producer import ProducerRecord
from kavka.client.properties import consumer_properties, producer_properties
from kavka.client.settings import open_cluster, parse_settings
from kavka.client.topic_writer import TopicWriter
from kavka.protocol.topics import TopicPartition
from kavka.schemas import parse_schema
from kavka.testing import Kavka, KavkaCluster, NewRecord
from tests.support.cli import on_fixture as kavka

JAVA = "org.apache.kafka.common.serialization."


@pytest.fixture(scope="module")
def k():
    with Kavka() as running:
        yield running


@pytest.fixture(autouse=True)
def short_backoff(monkeypatch):
    monkeypatch.setattr("kavka.client.consumer.tail._BACKOFF_SECONDS", 0.02)


def given(*pairs, option="--command-property"):
    return [word for pair in pairs for word in (option, pair)]


def first(k, topic, count, *options):
    named = ("--topic", topic, "--from-beginning", "--max-messages", str(count))
    return kavka(k, "consume", *named, "--timeout-ms", "30000", *options)


def with_cluster(k, work):
    async def run():
        async with (
            open_cluster(parse_settings({}, k.bootstrap_servers)) as cluster,
            asyncio.timeout(120),
        ):
            return await work(cluster)

    return asyncio.run(run())


async def values_of(reader, count):
    values = []
    while len(values) < count:
        for tp, fetched in (await reader.poll()).items():
            while fetched.batches:
                values += [each.value.decode() for each in await take_records(tp, fetched)]
    return values


async def write_all(writer, values, key=None):
    records = [ProducerRecord(each.encode(), key) for each in values]
    return [each async for outcomes in writer.write(records) for each in outcomes]


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_peek_commits_nothing(k, topic, protocol):
    k.seed({topic: list("abcde")})
    group = ("--group", topic, *given(f"group.protocol={protocol}"))
    assert first(k, topic, 3, *group, *given("enable.auto.commit=FALSE")).stdout == "a\nb\nc\n"
    assert k.committed(topic) == {}
    assert first(k, topic, 2, *group).stdout == "a\nb\n"
    assert k.committed(topic) == {(topic, 0): 2}
    assert f'"{protocol}"' in kavka(k, "groups --list --type --json").stdout.lower()


def test_a_static_member_stays_in_its_group(k, topic):
    k.seed({topic: list("ab")})
    for value in "ab":
        done = first(k, topic, 1, "--group", topic, *given("group.instance.id=host-7"))
        assert done.stdout == f"{value}\n"
    assert "host-7" in kavka(k, "groups --describe --members", "--group", topic).stdout


def test_offset_reset_policies(k, topic):
    k.seed({topic: [NewRecord("old", timestamp=k.clock.now_ms - 7_200_000), "new"]})

    def read(policy, *options):
        named = ("--topic", topic, "--max-messages", "1", "--timeout-ms", "10000")
        return kavka(k, "consume", *named, *given(f"auto.offset.reset={policy}"), *options)

    assert read("by_duration:PT1H").stdout == "new\n"
    assert read("earliest", "--partition", "0", "--offset", "9").stdout == "old\n"
    assert "no valid offset" in read("none", "--group", topic).stderr
    assert k.committed(topic) == {}


@pytest.mark.parametrize(
    "line",
    [
        "consume enable.auto.commit=no",
        "consume auto.offset.reset=oldest",
        "consume isolation.level=committed",
        "consume partition.assignment.strategy=com.example.Assignor",
        "consume interceptor.classes=com.example.Decrypt",
        "consume config.providers=env group.id=${env:GROUP}",
        "produce transactional.id=t",
        "produce partitioner.class=com.example.Partitioner",
        "produce enable.idempotence=true acks=1",
    ],
)
def test_properties_that_cannot_be_honoured_are_refused(k, line):
    command, *pairs = line.split()
    with as_script():
        done = kavka(k, command, "--topic", "not valid", *given(*pairs))
    assert done.returncode == 1
    assert pairs[0].partition("=")[0] in done.stderr


def test_kavka_takes_an_applications_properties(k, topic):
    shared = given("transactional.id=t", "interceptor.classes=a.Tracing", "partitioner.class=a.B")
    shared += given("config.providers=env", "group.id=${env:GROUP}", "retries=")
    shared += given("partition.assignment.strategy=a.C", "isolation.level=READ_UNCOMMITTED")
    shared += given("auto.offset.reset=smallest")
    sent = kavka(k, "produce", "--topic", topic, *shared, stdin="a\n")
    assert (sent.returncode, "WARN: Ignoring transactional.id" in sent.stderr) == (0, True)
    read = first(k, topic, 1, "--group", topic, *shared)
    assert (read.stdout, "WARN: Ignoring interceptor.classes" in read.stderr) == ("a\n", True)


@pytest.mark.parametrize(
    "line",
    [
        "consume enable.auto.commit=no group.id=g",
        "consume auto.offset.reset=oldest",
        "consume isolation.level=committed",
        "consume config.providers=env group.id=${env:GROUP}",
        "produce partitioner.class=com.example.Partitioner",
    ],
)
def test_kavka_refuses_what_would_misplace_records_or_offsets(k, topic, line):
    k.create_topic(topic, partitions=2)
    command, *pairs = line.split()
    limit = ("--max-messages", "0") if command == "consume" else ()
    done = kavka(k, command, "--topic", topic, *limit, *given(*pairs))
    assert done.returncode == 1
    assert pairs[0].partition("=")[0] in done.stderr


@pytest.mark.parametrize("name", ["value.metadata", "value.rule.set"])
def test_a_data_contract_is_not_dropped(k, topic, name):
    pairs = given('value.schema="int"', f'{name}={{"a": 1}}', option="--property")
    url = ("--schema-registry-url", k.schema_registry_url)
    done = kavka(k, "produce", "--topic", topic, *url, *pairs, stdin="1\n")
    assert (done.returncode, name in done.stderr) == (2, True)


def test_only_the_script_omits_lines_without_fields(k, topic):
    k.seed({topic: list("ab")})
    assert first(k, topic, 2, "--property", "print.value=false").stdout == "\n\n"
    with as_script():
        assert first(k, topic, 2, "--property", "print.value=false").stdout == ""


@pytest.mark.parametrize(
    ("api", "options"),
    [
        ("ListOffsets", ()),
        ("ListOffsets", ("--group", "unread")),
        ("FindCoordinator", ("--group", "unread")),
        ("FindCoordinator", ("--share",)),
    ],
)
def test_kavka_fails_if_it_cannot_start_reading(k, topic, api, options):
    k.seed({topic: ["a"]})
    fault = k.faults.on(api).error("REQUEST_TIMED_OUT").always()
    done = kavka(k, "consume", "--topic", topic, "--timeout-ms", "2000", *options)
    fault.remove()
    assert (done.returncode, "Retrying" in done.stderr) == (1, False)


@pytest.mark.parametrize(("pair", "code"), [("retries=0", 0), ("acks=1", 1)])
def test_a_lost_response_repeats_nothing(k, topic, pair, code):
    k.create_topic(topic)
    k.faults.on("Produce", topic=topic).disconnect(after=True).once()
    assert kavka(k, "produce", "--topic", topic, *given(pair), stdin="a\n").returncode == code
    assert [each.value for each in k.records(topic)] == [b"a"]


def test_a_corrupt_batch_ends_the_output(tmp_path):
    with Kavka(folder=tmp_path) as k:
        for value in ("good", "damaged", "last"):
            k.seed({"t": [value]})
        with next(tmp_path.rglob("t-0/*.log")).open("r+b") as file:
            file.seek(file.read(1000).index(b"damaged"))
            file.write(b"D")
        done = first(k, "t", 3, "--group", "g")
        assert (done.returncode, done.stdout, k.committed("g")) == (1, "good\n", {("t", 0): 1})
        assert first(k, "t", 3, *given("check.crcs=false")).stdout == "good\nDamaged\nlast\n"


def test_java_classes_print_what_java_prints(k, topic):
    k.seed({topic: [(b"a\0\xff", struct.pack(">d", 1e10))]})
    options = ("--key-deserializer", f"{JAVA}BytesDeserializer", "--group", topic)
    options += ("--value-deserializer", f"{JAVA}DoubleDeserializer", "--property", "print.key=true")
    assert first(k, topic, 1, *options).stdout == "a\\x00\\xFF\t1.0E10\n"
    options = ("--include", "__consumer.*", *given("exclude.internal.topics=false"))
    options += ("--formatter", "OffsetsMessageFormatter", "--from-beginning", "--timeout-ms", "0")
    commits = map(json.loads, kavka(k, "consume", *options).stdout.splitlines())
    assert {c["key"]["data"]["group"]: c["value"]["data"]["offset"] for c in commits}[topic] == 1


def test_a_share_consumer_rejects_what_it_cannot_read(k, topic):
    k.seed({topic: [b"x", b"\0\7"]})
    k.configure_group(topic, {"share.auto.offset.reset": "earliest"})
    line = ("consume --share --max-messages 1 --release", "--topic", topic, "--group", topic)
    strict = ("--value-deserializer", f"{JAVA}ShortDeserializer", "--reject-message-on-error")
    assert kavka(k, *line, *strict).stdout == "7\n"
    assert kavka(k, *line).stdout == "\0\7\n"


@pytest.mark.parametrize("protocol", [None, "classic", "consumer"])
def test_reading_and_writing_live_through_changes(k, topic, protocol):
    quick = {"metadata.max.age.ms": "0", "heartbeat.interval.ms": "50"}
    in_turn = producer_properties({**quick, "partitioner.class": "RoundRobinPartitioner"})

    async def work(cluster):
        warned = asyncio.Event()
        writer = TopicWriter(cluster, topic, in_turn, lambda error: warned.set())
        subscription = Subscription(topic, max_age=0)
        reader = tail = TailReader(cluster, subscription, reset="earliest", in_group=bool(protocol))
        if protocol:
            properties = consumer_properties({**quick, "group.protocol": protocol})
            reader = GroupReader(cluster, topic, tail, properties)
        assert await reader.poll() == {}
        await write_all(writer, "a")
        assert await values_of(reader, 1) == ["a"]
        with k.outage():
            writing = asyncio.create_task(write_all(writer, "b"))
            assert await reader.poll() == {}
            await warned.wait()
        await writing
        assert await values_of(reader, 1) == ["b"]
        await topics.add_partitions(cluster, {topic: 2})
        assert {each.partition for each in await write_all(writer, "cd")} == {0, 1}
        assert sorted(await values_of(reader, 2)) == ["c", "d"]
        await topics.delete_topics(cluster, [topic])
        await write_all(writer, "efghi")  # more than the old topic held
        assert await values_of(reader, 5) == list("efghi")
        if protocol:
            assert await reader.close() is None
        tail.close()

    with_cluster(k, work)


def test_a_reader_rewinds_after_an_unclean_election():
    with KavkaCluster(3) as k:
        config = {"unclean.leader.election.enable": "true", "min.insync.replicas": 1}
        k.create_topic("t", replication_factor=2, config=config)
        leader = k.leader("t")
        [follower] = set(k.isr("t")) - {leader}

        async def work(cluster):
            writer = TopicWriter(cluster, "t", producer_properties({}), lambda error: None)
            with closing(TailReader(cluster, Subscription("t"), reset="earliest")) as reader:
                await write_all(writer, "a")
                k.stop(follower)
                await write_all(writer, "bc")
                assert await values_of(reader, 3) == list("abc")
                k.kill(leader)
                k.start(follower)
                await write_all(writer, "xyz")
                assert await values_of(reader, 1) == list("xyz")

        with_cluster(k, work)


def test_the_writer_splits_batches_and_repeats_nothing(k, topic):
    k.create_topic(topic)
    values = [f"{n:0100}" for n in range(40)]
    lost = k.faults.on("Produce", topic=topic).disconnect(after=True).on_call(2)

    async def work(cluster):
        properties = producer_properties({"max.request.size": "1000"})
        writer = TopicWriter(cluster, topic, properties, lambda error: None)
        return await write_all(writer, [*values[:7], "x" * 1000, *values[7:]])

    failed = [each.indexes for each in with_cluster(k, work) if isinstance(each.result, Exception)]
    lost.assert_fired()
    assert failed == [[7]]
    assert [each.value.decode() for each in k.records(topic)] == values


def test_only_the_script_continues_after_a_rejected_record(k, topic):
    k.create_topic(topic, config={"max.message.bytes": 200})
    lines = f"a\n{'x' * 300}\nb\n"
    assert kavka(k, "produce", "--topic", topic, stdin=lines).returncode == 1
    script = [sys.executable, "-m", "kavka.cli.image", "kafka-console-producer", "--topic", topic]
    script += ["--bootstrap-server", k.bootstrap_servers]
    done = subprocess.run(script, input=lines, text=True, capture_output=True, check=True)
    assert "RecordTooLargeException" in done.stderr
    assert [each.value for each in k.records(topic)] == [b"a", b"a", b"b"]


@pytest.mark.parametrize("options", [(), ("--group", "g"), ("--share",)])
def test_only_the_script_waits_for_a_broker(k, closed_address, options):
    options += ("--topic", "t", "--timeout-ms", "0", "--bootstrap-server", closed_address)
    assert kavka(k, "consume", *options).returncode == 1
    with as_script():
        done = kavka(k, "consume", *options)
    assert (done.returncode, "TimeoutException" in done.stderr) == (0, True)


def test_cooperative_assignment_settles_and_never_has_two_owners():
    rng = random.Random(1)
    for _ in range(200):
        counts = {name: rng.randint(0, 9) for name in "tu"}
        members = {m: rng.choice(["t", "u", "tu"]) for m in "abc"} | {"d": "tu"}
        tps = {TopicPartition(name, i) for name, count in counts.items() for i in range(count)}
        owners = {tp: rng.choice("ad") for tp in sorted(tps)}
        for _ in range(5):
            before = owners
            owners = {
                TopicPartition(name, index): member
                for member, own in assign("cooperative-sticky", members, counts, before).items()
                for name, indexes in own.items()
                for index in indexes
            }
            assert all(before.get(tp, member) == member for tp, member in owners.items())
        assert owners == before and owners.keys() == tps
        load = list(owners.values()).count
        for tp, owner in owners.items():
            assert all(load(owner) <= load(m) + 1 for m in members if tp.topic in members[m])


def test_confluents_classes_use_avros_json_encoding(k, topic):
    types = {
        "price": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2},
        "data": ["null", "string", "bytes"],
        "hash": {"type": "fixed", "name": "Hash", "size": 2},
        "day": ["null", {"type": "int", "logicalType": "date"}],
    }
    fields = [{"name": name, "type": each} for name, each in types.items()]
    schema = {"type": "record", "name": "shop.Order", "fields": fields}
    line = '{"price":"09","data":{"bytes":"test"},"hash":"ÿ\\u0000","day":{"int":3}}\n'
    url = f"schema.registry.url={k.schema_registry_url}"
    pairs = (url, f"value.schema={json.dumps(schema)}", "parse.key=true")
    pairs += (f"key.serializer={JAVA}ShortSerializer",)
    pairs += ("value.subject.name.strategy=RecordNameStrategy",)
    options = ("--line-reader", "AvroMessageReader", *given(*pairs, option="--property"))
    done = kavka(k, "produce", "--topic", topic, *options, stdin=f"7\t{line}")
    assert done.returncode == 0, done.stderr
    [record] = k.records(topic)
    stored = fastavro.schemaless_reader(io.BytesIO(record.value[5:]), schema)
    assert [stored] == list(fastavro.json_reader(io.StringIO(line), schema))
    assert (record.key, str(stored["price"])) == (b"\0\7", "123.45")
    printed = first(k, topic, 1, "--formatter", "AvroMessageFormatter", "--property", url)
    assert printed.stdout == line
    subjects = kavka(k, "schemas list", "--schema-registry-url", k.schema_registry_url)
    assert "shop.Order" in subjects.stdout


@pytest.mark.parametrize(
    ("price", "encoding", "outcome"),
    [
        ("12.34", None, "json.encoding=plain"),
        ({"bytes": "-0.5"}, None, "json.encoding=plain"),
        ("12.34", "base64", "Unsupported json.encoding"),
        ("12.34", "plain", "12.34"),
        ("12.34", "confluent", "2112952860.68"),
        ("1.", None, "125.90"),
    ],
)
def test_an_ambiguous_decimal_needs_its_encoding(k, topic, price, encoding, outcome):
    decimal = {"type": "bytes", "logicalType": "decimal", "precision": 18, "scale": 2}
    schema = {"type": "record", "name": "P", "fields": [{"name": "p", "type": ["null", decimal]}]}
    url = f"schema.registry.url={k.schema_registry_url}"
    pairs = [url, f"value.schema={json.dumps(schema)}"]
    pairs += [f"json.encoding={encoding}"] if encoding else []
    options = ("--line-reader", "AvroMessageReader", *given(*pairs, option="--property"))
    done = kavka(k, "produce", "--topic", topic, *options, stdin=json.dumps({"p": price}))
    if "json.encoding" in outcome:
        assert done.returncode != 0
        assert outcome in done.stderr
        assert k.records(topic, missing_ok=True) == []
    else:
        plain = given(url, "json.encoding=plain", option="--property")
        printed = first(k, topic, 1, "--formatter", "AvroMessageFormatter", *plain)
        assert json.loads(printed.stdout) == {"p": outcome}


def test_protobufs_standard_json():
    schema = parse_schema("PROTOBUF", 'syntax = "proto3"; message M { int64 user_id = 1; }', {})
    payload = schema.with_standard_json().encode({"userId": "7"})
    assert schema.with_standard_json().decode(payload) == {"userId": "7"}
    assert schema.with_standard_json(declared_names=True).decode(payload) == {"user_id": "7"}
    assert schema.decode(payload) == {"user_id": 7}


@pytest.mark.parametrize(("encoding", "stored"), [("text", b"SENT"), ("base64", b"HCS")])
def test_import_asks_for_an_unclear_encoding(k, topic, tmp_path, encoding, stored):
    k.create_topic(topic, 1)
    file = tmp_path / "records.jsonl"
    file.write_text('{"topic": "t", "offset": 1, "timestamp": null, "key": null, "value": "SENT"}')
    line = ("import", "--topic", topic, "--input", str(file))
    refused = kavka(k, *line)
    assert refused.returncode == 1 and "--data-encoding text" in refused.stderr
    kavka(k, *line, "--data-encoding", encoding)
    assert [each.value for each in k.records(topic)] == [stored]


def test_import_names_what_it_ignores(k, topic, tmp_path):
    k.create_topic(topic, 1)
    file = tmp_path / "records.csv"
    file.write_text("Key;Value;Note\nk;a;b\n")
    warnings = kavka(k, "import", "--topic", topic, "--input", str(file), "--dry-run").stderr
    assert warnings.count("unknown columns: Note") == 1


def test_a_delivery_timeout_of_zero_means_no_limit(k, topic):
    k.create_topic(topic, 1)
    k.faults.on("Produce", topic=topic).error("NOT_LEADER_OR_FOLLOWER").once()
    kavka(k, "produce", "--topic", topic, *given("delivery.timeout.ms=0"), stdin="one\n")
    assert [each.value for each in k.records(topic)] == [b"one"]
