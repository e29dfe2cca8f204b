"""Each incident causes one message within three evaluations, and one resolution."""

import json
import os
import re
import signal
import socket
import sqlite3
import time
from collections import defaultdict
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from kavka.config.volumes import STORE_FILE
from kavka.management.instances.process import find
from tests.alarms.site import HOST_RULES, Site, until_second
from tests.console.brokers import commit, write_hanging_transaction
from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.console_api import log_in
from tests.support.receivers import running_hook
from tests.support.volumes import fill, mounted, remount, shut_down
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.long, pytest.mark.cluster, needs_zookeeper]

ANY_TOPIC = {
    "name": "Any topic", "figure": "current_topics", "comparison": ">", "threshold": 0,
    "periods": 1,
}  # fmt: skip


def crashing_broker(site: Site) -> None:
    site.create(3)
    until_second(10)
    began = time.time()
    for _ in range(3):
        site.signal("broker-3", signal.SIGKILL)
        time.sleep(60)
    site.expect("broker-crashed", "broker 3", "shop@", since=began)
    assert "Broker crashed" in site.command("doctor")
    site.expect_end("broker-crashed")


def dead_instance(site: Site) -> None:
    site.create(1)
    site.await_evaluations(1)
    data, away = site.folder.path / "broker-1", site.directory / "away"
    site.signal("broker-1", signal.SIGSTOP)
    data.rename(away)
    data.touch()
    site.signal("broker-1", signal.SIGKILL)
    site.expect_no_heartbeat()
    data.unlink()
    away.rename(data)
    site.await_evaluations(1)


def dead_supervisor(site: Site) -> None:
    site.create(1)
    site.signal("supervisor", signal.SIGKILL)
    site.expect("supervisor-down")
    site.instance("run", "--detach")
    site.expect_end("supervisor-down")


def crashing_zookeeper(site: Site) -> None:
    site.create(3)
    for _ in range(2):
        site.await_evaluations(1)
        assert not site.messages("zookeeper-crashing")
        site.signal("zookeeper", signal.SIGKILL)
    site.expect("zookeeper-crashing", "zookeeper exited")
    assert not site.messages("supervisor-error") and not site.messages("console-error")


def unwritable_history(site: Site) -> None:
    history = site.directory / "data" / "figures.db"
    history.parent.mkdir()
    history.symlink_to(site.directory / "missing" / history.name)
    broker = site.serve()
    site.await_evaluations(3)
    site.expect("console-error", "broker 1", "history is not saved")
    broker.stop()
    history.unlink()
    broker.start()
    site.expect_end("console-error")


def hanging_console(site: Site) -> None:
    broker = site.serve()
    site.await_evaluations(1)
    [console] = [
        int(pid)
        for path in Path(f"/proc/{broker.pid}/task").glob("*/children")
        for pid in path.read_text().split()
    ]
    os.kill(console, signal.SIGSTOP)
    try:
        site.expect_no_heartbeat()
    finally:
        os.kill(console, signal.SIGCONT)
    site.await_evaluations(1)


def lost_key(site: Site) -> None:
    keys = site.directory / "keys"
    keys.write_text("11" * 32)
    site.serve({"log.encryption.enable": "true", "log.encryption.key.location": str(keys)})
    site.command("topics", "create", "orders", "--partitions=1")
    site.command("produce", "orders", stdin="one\n")
    keys.write_text("22" * 32)
    assert site.expect("encryption-key-missing", "orders-0")["level"] == "critical"
    keys.write_text("11" * 32 + "\n" + "22" * 32)
    site.expect_end("encryption-key-missing")


def leaked_connections(site: Site) -> None:
    broker = site.serve({"max.connections": "20"})
    with ExitStack() as leaked:
        for _ in range(25):
            leaked.enter_context(socket.create_connection(("127.0.0.1", broker.port)))
        site.expect("connections-exhausted", "max.connections=20")
        assert site.browser.get("/readyz").status == 200
    site.expect_end("connections-exhausted")


def hanging_transaction(site: Site) -> None:
    write_hanging_transaction(site.directory / "data")
    site.serve({"transaction.max.timeout.ms": "1000"})
    site.expect("hanging-transaction", "stuck-0", "987654")
    site.command("transactions", "abort", "--topic=stuck", "--partition=0", "--start-offset=0")
    site.expect_end("hanging-transaction")


def overtaken_group(site: Site) -> None:
    """The consumer resets its offset before the next evaluation could see it."""
    broker = site.serve({"log.retention.check.interval.ms": "1000"})
    site.command("topics", "create", "orders", "--partitions=1")
    site.command("produce", "orders", stdin="old\n" * 100)
    for group in ("billing", "stopped"):
        commit(broker, group, ("orders", 0, 5))
    site.await_evaluations(2)
    site.command("configs", "alter", "--topic=orders", "--add-config=retention.ms=1")
    client = {"bootstrap.servers": broker.bootstrap, "log_level": 0}
    with closing(Consumer({**client, "group.id": "billing"})) as consumer:
        first = TopicPartition("orders", 0)
        wait_for("the deletion", lambda: consumer.get_watermark_offsets(first, 30)[0])
        site.command("configs", "alter", "--topic=orders", "--delete-config=retention.ms")
        consumer.subscribe(["orders"])
        producer = Producer(client)
        wait_for("a record", lambda: producer.produce("orders", b"new") or consumer.poll(1))
        consumer.commit(asynchronous=False)
        message = site.expect("group-overtaken", "group billing", "orders-0")
    assert "stopped" not in message["text"]
    site.expect_end("group-overtaken")


def replaced_package(site: Site) -> None:
    package = site.install_copy()
    site.create(1)
    module = package / "broker" / "handlers" / "k11_join_group.py"
    source = module.read_text()
    (package / "__init__.py").touch()
    module.write_text("from kavka import a_name_of_another_release\n")
    assert site.expect("package-replaced")["level"] == "info"
    client = {"bootstrap.servers": site.bootstrap, "group.id": "billing", "log_level": 0}
    with closing(Consumer(client)) as consumer:
        consumer.subscribe(["orders"])
        consumer.poll(10)
    assert site.expect("import-failed", "a_name_of_another_release")["level"] == "critical"
    assert "restart" in site.command("doctor", status=1)
    module.write_text(source)
    site.instance("restart")
    site.expect_end("import-failed")
    assert [each["event"] for each in site.messages("package-replaced")] == ["raised", "cleared"]


def dead_channel(site: Site) -> None:
    site.serve()
    revoked = site.stack.enter_context(running_hook())
    revoked.status = 404
    site.add_channel("revoked", revoked)
    site.api("PUT", "alarm-rules/any", ANY_TOPIC)
    site.command("topics", "create", "orders", "--partitions=1")
    wait_for("the first failure", lambda: revoked.requests)
    site.expect("channel-failing", "revoked", "404")
    revoked.status = 204
    site.expect_end("channel-failing")


def dead_sole_channel(site: Site) -> None:
    broker = site.serve()
    site.hook.status = 404
    site.api("PUT", "alarm-rules/any", ANY_TOPIC)
    site.command("topics", "create", "orders", "--partitions=1")
    wait_for("the failures", lambda: "Withheld the heartbeat" in broker.log(), 60)
    site.expect_no_heartbeat()
    site.hook.status = 204
    site.await_evaluations(1)
    assert len(site.messages("any")) == 1


def scrape(site: Site, token: str) -> int:
    browser = Browser(site.browser.url.geturl(), site.browser.context)
    return browser.get("/metrics", authorization=f"Bearer {token}").status


def expiring_token(site: Site) -> None:
    broker = site.serve()
    token = site.api("POST", "tokens", {"label": "prometheus"})["token"]
    assert scrape(site, token) == 200
    broker.stop()
    with closing(sqlite3.connect(broker.data_dir / STORE_FILE)) as store, store:
        rows = store.execute("SELECT data FROM node").fetchall()
        [data] = [each for (each,) in rows if b'"kind":"token"' in each]
        login = json.loads(data)
        for field in ("created_ms", "expires_ms"):
            login[field] -= 90 * 86_400_000 - 240_000
        store.execute("UPDATE node SET data = ? WHERE data = ?", (json.dumps(login).encode(), data))
    broker.start()
    site.expect("token-expiring", "prometheus")
    wait_for("the expiry", lambda: time.sleep(5) or scrape(site, token) == 401, 100)
    site.expect("scrape-rejected", "prometheus")
    site.expect_end("scrape-rejected")
    assert [each["event"] for each in site.messages("token-expiring")] == ["raised", "cleared"]


def changed_password(site: Site) -> None:
    site.create_secured("ops", "First-secret-1")
    token = site.api("POST", "tokens", {"label": "prometheus"})["token"]
    assert (scrape(site, token), scrape(site, "kavka_guess")) == (200, 401)
    site.await_evaluations(2)
    assert not site.messages("scrape-rejected")
    site.instance("password", stdin="Second-secret-2\n")
    assert log_in(site.browser, "ops", "Second-secret-2") < 300
    wait_for("the rejection", lambda: scrape(site, token) == 401)
    site.expect("scrape-rejected", "prometheus", "user ops")
    site.expect_end("scrape-rejected")


def night_and_late_channel(site: Site) -> None:
    site.serve()
    site.api("PUT", "alarm-rules/any", ANY_TOPIC)
    opens = time.time() + 180
    hours = "-".join(time.strftime("%H:%M", time.localtime(at)) for at in (opens, opens + 3600))
    site.add_channel("on-call", site.hook, hours=hours)
    site.command("topics", "create", "orders", "--partitions=1")
    site.api("POST", "alarms:evaluate")
    late = site.stack.enter_context(running_hook())
    site.add_channel("late", late)
    late.wait_for(1)
    assert not site.messages("any")
    site.expect("any")
    site.api("DELETE", "alarm-rules/any")
    assert "the rule is disabled or deleted" in site.expect_end("any")["text"]
    assert [each for each in late.accepted if each["rule"] == "any"] == site.messages("any")


def full_disk_and_restart(site: Site) -> None:
    volume = site.stack.enter_context(mounted("tmpfs", site.directory))
    broker = site.serve({"log.dirs": str(volume / "data")})
    fill(volume / "filler")
    site.expect("capacity-threshold", "broker 1")
    site.await_evaluations(1)
    broker.stop()
    (volume / "filler").unlink()
    broker.start()
    site.expect_end("capacity-threshold")
    assert not site.messages("broker-crashed")


def expired_offsets(site: Site) -> None:
    broker = site.serve(
        {"offsets.retention.minutes": "2", "offsets.retention.check.interval.ms": "1000"}
    )
    rule = site.api("GET", "alarm-rules")["rules"]["group-backlog"]
    changes = {"enabled": True, "threshold": 5, "period": 1, "periods": 1}
    site.api("PUT", "alarm-rules/group-backlog", rule | changes)
    site.command("topics", "create", "orders", "--partitions=1")
    site.command("produce", "orders", stdin="record\n" * 10)
    commit(broker, "billing", ("orders", 0, 0))
    site.expect("group-backlog", "group billing")
    assert "offsets expired" in site.expect_end("group-backlog")["text"]


def full_instance_disk(site: Site) -> None:
    volume = site.stack.enter_context(mounted("tmpfs", site.directory, 400))
    site.environment["KAVKA_INSTANCES"] = str(volume / "instances")
    site.create(3)
    site.await_evaluations(1)
    fill(volume / "filler")
    site.expect("capacity-threshold")
    site.await_evaluations(4)
    (volume / "filler").unlink()

    def events() -> dict[str, list[str]]:
        found = defaultdict(list)
        for each in site.hook.accepted:
            if each["rule"] not in HOST_RULES - {"disk-usage", "volume-usage"}:
                found[f"{each['rule']} {each['series']}"].append(each["event"])
        return found

    wait_for("the resolutions", lambda: all("cleared" in e for e in events().values()), 200)
    site.await_evaluations(2)
    for name, sent in events().items():
        # The same disk stops ZooKeeper, which may not record that this notification was sent.
        may_repeat = name.startswith("capacity-threshold")
        is_repeated = may_repeat and sent == ["raised", "raised", "cleared"]
        assert sent == ["raised", "cleared"] or is_repeated, events()


def broker_that_stays_stopped(site: Site) -> None:
    site.create(3)
    site.signal("supervisor", signal.SIGSTOP)
    until_second(30)
    began = time.time()
    site.signal("broker-3", signal.SIGTERM)
    message = site.expect("broker-down", "broker 3", "stopped on request")
    assert message["raised_ms"] // 60_000 - began // 60 == 3
    site.expect("under-replicated-partitions", "orders", "down: broker 3")
    site.signal("supervisor", signal.SIGCONT)
    site.expect_end("broker-down")


def _is_in_use(volume: Path) -> bool:
    """Return whether a process has a file of the volume open."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # the process has ended
            if any(each.readlink().is_relative_to(volume) for each in process.glob("fd/*")):
                return True
    return False


def instance_power_loss(site: Site) -> None:
    volume = site.stack.enter_context(mounted("ext4", site.directory, 2048))
    site.environment["KAVKA_INSTANCES"] = str(volume / "instances")
    site.create(3)
    site.command("topics", "create", "synced", "--config=flush.messages=1")
    for topic in ("synced", "orders"):
        site.command("produce", topic, stdin="x\n" * 100)
    processes = [find(path) for path in site.folder.path.glob("*.pid")]
    site.signal("*", signal.SIGSTOP)
    shut_down(volume, flush=False)
    for process in processes:
        process.signal(signal.SIGKILL)
    wait_for("an unused volume", lambda: not _is_in_use(volume))
    remount(volume)
    site.instance("unfreeze")
    site.expect("records-lost", "orders-")
    site.instance("restart")
    site.await_evaluations(2)
    messages = site.messages("records-lost")
    assert {each["event"] for each in messages} == {"raised"}
    named = [name for each in messages for name in re.findall(r"(\S+) from offset", each["text"])]
    assert sorted(named) == ["orders-0", "orders-1", "orders-2"]


def removed_segments(site: Site) -> None:
    broker = site.serve()

    def lose(topic: str) -> None:
        site.command("topics", "create", topic, "--partitions=1")
        site.command("produce", topic, stdin="x\n")
        broker.stop()
        for segment in broker.data_dir.glob(f"{topic}-0/*.log"):
            segment.unlink()
        broker.start()

    lose("orders")
    assert "reset-offsets" in site.expect("records-lost", "orders-0")["advice"]
    broker.stop()
    broker.start()
    site.await_evaluations(2)
    assert len(site.messages("records-lost")) == 1
    lose("payments")
    [second] = wait_for("the second loss", lambda: site.messages("records-lost")[1:], 100)
    assert "payments-0" in second["text"]


INCIDENTS = (
    crashing_broker, expired_offsets, overtaken_group, full_instance_disk, expiring_token,
    changed_password, dead_instance, hanging_console, lost_key, leaked_connections,
    hanging_transaction, replaced_package, dead_channel, dead_sole_channel, night_and_late_channel,
    full_disk_and_restart, broker_that_stays_stopped, dead_supervisor, crashing_zookeeper,
    unwritable_history, instance_power_loss, removed_segments,
)  # fmt: skip


@pytest.mark.parametrize("scenario", INCIDENTS)
def test_an_incident_is_reported(outcomes, scenario) -> None:
    outcomes[scenario].result()
