"""The common ``kavka`` commands work against the newest release of Apache Kafka."""

from collections.abc import Iterator

import pytest

from tests.cli.comparison import MAIN, words
from tests.java import run_tool
from tests.support.broker_process import wait_for
from tests.support.cli import kavka, run
from tests.support.forwarder import Forwarder
from tests.support.kafka_node import RELEASE, KafkaNode

pytestmark = [pytest.mark.java, pytest.mark.long]


@pytest.fixture(scope="module")
def apache(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KafkaNode]:
    node = KafkaNode(tmp_path_factory.mktemp("apache"), {}).start()
    try:
        yield node
    finally:
        node.stop()


def test_topics_groups_produce_and_consume(apache: KafkaNode) -> None:
    named = ("--topic", "t")
    made = kavka(apache, "topics", "--create", *named, "--partitions", "2")
    assert made.stdout == "Created topic t.\n"
    lines = [str(number) for number in range(100)]
    sent = kavka(apache, "produce", *named, "--compression-codec", "lz4", stdin="\n".join(lines))
    assert sent.returncode == 0, sent.stderr
    all_of_them = ("--from-beginning", "--max-messages", "100")
    assert sorted(kavka(apache, "consume", *named, *all_of_them).stdout.split()) == sorted(lines)
    in_group = kavka(apache, "consume", *named, "--group", "g", *all_of_them)
    assert sorted(in_group.stdout.split()) == sorted(lines)
    assert in_group.stderr == "Processed a total of 100 messages\n"
    for command, options in (
        ("topics", ("--describe",)),
        ("groups", ("--describe", "--group", "g")),
        ("groups", ("--list", "--state", "--type")),
    ):
        line = ("--bootstrap-server", apache.bootstrap, *options)
        theirs = run_tool(RELEASE, MAIN[command], *line, check=False)
        ours = kavka(apache, command, *options)
        assert words(ours.stdout + ours.stderr) == words(theirs.stdout + theirs.stderr)
    assert kavka(apache, "groups", "--delete", "--group", "g").returncode == 0
    assert kavka(apache, "topics", "--delete", *named).returncode == 0


def test_a_forwarded_port_of_the_same_cluster_passes(apache: KafkaNode) -> None:
    with Forwarder() as tunnel:
        tunnel.forward_to(int(apache.bootstrap.rpartition(":")[2]))
        run("groups", "list", "-b", f"127.0.0.1:{tunnel.port}").check_returncode()


def test_passwords_are_set_with_a_warning_of_the_other_mechanism(apache: KafkaNode) -> None:
    def alter(*bits: int) -> str:
        credentials = ",".join(f"SCRAM-SHA-{each}=[password=secret]" for each in bits)
        done = kavka(apache, "configs --alter --user u", "--add-config", credentials)
        assert done.returncode == 0, done.stderr
        return done.stderr

    assert not alter(256, 512)
    wait_for("the warning", lambda: "SCRAM-SHA-256" in alter(512))
