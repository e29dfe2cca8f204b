"""An unusable dead-letter topic is pointed out early, and only to those who may describe it."""

from contextlib import closing
from pathlib import Path

import pytest

from kavka.broker.share.fetch.in_flight import REJECT
from kavka.config.dead_letters import AUTO_CREATE, PREFIX
from tests.console.brokers import fill, log_in
from tests.console.conftest import ANYWHERE
from tests.support import secured
from tests.support.broker_process import running_broker, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.console_api import API
from tests.support.dead_letters import COPY, OPT_IN, TOPIC_NAME, problems
from tests.support.wire_share_consumer import Queue

pytestmark = pytest.mark.skipif("compatibility" in ANYWHERE, reason="needs share groups")

KEYS = Path(__file__).parents[1] / "encryption/one.keys"
SMALL = {"share.coordinator.state.topic.num.partitions": "1", "offsets.topic.num.partitions": "1"}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {**ANYWHERE, **SMALL, "profile": "strict", "log.encryption.key.location": str(KEYS)}
    with running_broker(tmp_path_factory.mktemp("letters") / "data", settings) as running:
        yield running


def run(broker, command: str):
    done = kavka(broker, command)
    assert done.returncode == 0, done.stdout + done.stderr
    return done


def warning_for(broker, group: str, configs: str) -> str:
    return run(broker, f"configs alter --group {group} --add-config {configs}").stderr


@pytest.mark.parametrize(
    ("topic", "configs", "reason"),
    [
        ("jobs-dlq", OPT_IN, "its name must start with dlq."),
        ("dlq.missing", None, "the topic does not exist"),
        ("dlq.closed", {}, "the topic needs errors.deadletterqueue.group.enable=true"),
        ("dlq.compact", OPT_IN | {"cleanup.policy": "compact"}, "the topic is compacted"),
    ],
)
def test_an_unusable_topic_is_pointed_out(broker, browser, topic, configs, reason) -> None:
    if configs is not None:
        fill(broker, topic, 0, **configs)
    expected = f"Group workers cannot write dead letters to {topic}: {reason}"
    assert expected in warning_for(broker, "workers", f"{TOPIC_NAME}={topic}")
    assert expected in run(broker, "doctor").stdout
    assert expected in browser.get("/consumers/workers/settings").text
    wait_for("the log line", lambda: f"was set: {reason}" in broker.log_path.read_text())


def test_compaction_is_pointed_out_even_with_copies(broker) -> None:
    fill(broker, "dlq.keyed", 0, cleanup_policy="compact,delete", **OPT_IN)
    warning = warning_for(broker, "keyed", f"{TOPIC_NAME}=dlq.keyed,{COPY}=true")
    assert "the topic is compacted" in warning


def test_a_usable_topic_gives_no_warning(broker) -> None:
    fill(broker, "dlq.fine", 0, **dict.fromkeys(OPT_IN, "TRUE"))
    assert warning_for(broker, "fine", f"{TOPIC_NAME}=dlq.fine,{COPY}=true") == ""
    run(broker, f"configs alter --broker-defaults --add-config {AUTO_CREATE}=true")
    try:
        assert warning_for(broker, "fine-later", f"{TOPIC_NAME}=dlq.later") == ""
        assert "Group fine" not in run(broker, "doctor").stdout
    finally:
        run(broker, f"configs alter --broker-defaults --delete-config {AUTO_CREATE}")
    assert "group=fine" not in broker.log_path.read_text()


def test_copies_of_encrypted_records_need_an_encrypted_topic(broker, browser) -> None:
    fill(broker, "secrets", 1, encryption_enable="true")
    fill(broker, "dlq.clear", 0, **OPT_IN)
    reset = {"to": {"how": "earliest"}, "topics": {"secrets": None}, "share": True}
    assert browser.send("POST", f"{API}/groups/copier/offsets:reset", reset).status == 200
    assert warning_for(broker, "copier", f"{TOPIC_NAME}=dlq.clear") == ""
    assert "needs encryption.enable=true" in warning_for(broker, "copier", f"{COPY}=true")
    assert "消息已加密" in browser.get("/consumers/copier?lang=zh").text


def test_the_strict_profile_allows_only_the_dot_of_the_prefix(broker, browser: Browser) -> None:
    def accepted() -> list[str]:
        body = {"topics": [{"name": name} for name in ("dlq.a", "dlq.a.b", "failed.a")]}
        results = browser.send("POST", f"{API}/topics?dry_run=true", body).json["results"]
        return [each["name"] for each in results if each["error"] is None]

    assert accepted() == ["dlq.a"]
    run(broker, f"configs alter --broker-defaults --add-config {PREFIX}=failed.")
    try:
        assert accepted() == ["failed.a"]
    finally:
        run(broker, f"configs alter --broker-defaults --delete-config {PREFIX}")


def test_health_and_alarms_name_only_what_the_user_may_describe(tmp_path) -> None:
    def allow(resources: str) -> None:
        run(broker, f"acls --add --allow-principal User:alice --operation Describe {resources}")

    def named(*paths: str) -> set[str]:
        text = "".join(alice.get(path).text for path in paths)
        return {name for name in (queue.name, "dlq.hidden") if name in text}

    health, alarms = ("/health", f"{API}/health"), ("/alarms", f"{API}/alarms")
    settings = {**secured.settings(["alice", "bob"]), **ANYWHERE, **SMALL}
    settings["super.users"] += ";User:ANONYMOUS;User:bob"
    with (
        running_broker(tmp_path / "data", settings) as broker,
        closing(Queue(broker.port)) as queue,
    ):
        fill(broker, "dlq.hidden", 0)
        queue.configure(**{TOPIC_NAME: "dlq.hidden"})
        queue.produce(1)
        member = queue.member()
        member.acquire()
        member.acknowledge((0, 0, REJECT))
        wait_for("the problem", lambda: problems(queue.client))
        alice, bob = log_in(broker, "alice"), log_in(broker, "bob")
        rule = bob.get(f"{API}/alarm-rules").json["rules"]["dead-letters-waiting"]
        bob.send("PUT", f"{API}/alarm-rules/dead-letters-waiting", rule | {"periods": 1})
        bob.request("POST", f"{API}/alarms:evaluate")
        assert all("dlq.hidden" in bob.get(path).text for path in (*health, *alarms))

        assert "Dead letters cannot be written" in alice.get("/").text
        assert "all-well" not in alice.get("/").text
        allow("--cluster")
        assert alice.get(f"{API}/health").json["checks"]["dead_letters"]["count"] == 1
        assert named("/", *health, *alarms) == set()
        allow(f"--topic {queue.name} --group {queue.name}")
        assert named(*health, *alarms) == {queue.name}
        allow("--topic * --group *")
        assert named(*health) == named(*alarms) == {queue.name, "dlq.hidden"}


def test_a_lag_diagnosis_blames_waiting_letters_without_naming_their_topic(tmp_path) -> None:
    with (
        running_broker(tmp_path / "data", SMALL) as broker,
        closing(Queue(broker.port)) as queue,
    ):
        reset = f"{queue.name} --share -t {queue.name} --to-earliest --execute"
        run(broker, f"groups reset-offsets {reset}")
        queue.configure(**{TOPIC_NAME: "dlq.hidden"})
        queue.produce(1)
        member = queue.member()
        member.acquire()
        member.acknowledge((0, 0, REJECT))
        wait_for("the problem", lambda: problems(queue.client))
        diagnosis = kavka(broker, f"doctor --group {queue.name}").stdout
        assert "Dead letters are waiting" in diagnosis
        assert "dlq.hidden" not in diagnosis
