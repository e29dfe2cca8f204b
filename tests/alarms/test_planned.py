"""Planned operations send nothing critical, and no standing problem above ``info``."""

import json
import signal
import sys
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE, Popen

import pytest

from kavka.management.instances.process import find
from kavka.runtime.standing_problems import Kind
from tests.alarms.site import HOST_RULES, Site, until_second
from tests.cluster.instances import Load
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.receivers import running_hook
from tests.support.releases import PREVIOUS_RELEASE, unpack
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.long, pytest.mark.cluster, needs_zookeeper]


def roll_slowly(site: Site) -> None:
    """Restart the brokers so that each is down during an evaluation."""
    paths = sorted(site.folder.path.glob("broker-*.pid"))
    old = {path: find(path).pid for path in paths}

    def restarted():
        return [path for path in old if (new := find(path)) and new.pid != old[path]]

    with ThreadPoolExecutor() as pool:
        until_second(30)
        rolling = pool.submit(site.instance, "restart", "--rolling")
        while old:
            [path] = wait_for("the next broker", restarted, 60)
            del old[path]
            site.signal(path.stem, signal.SIGSTOP)
            until_second(3)
            site.signal(path.stem, signal.SIGCONT)
        rolling.result()


def expect_quiet(site: Site) -> None:
    site.await_evaluations(4)
    for each in site.hook.accepted:
        if each["rule"] not in HOST_RULES:
            assert each["level"] != "critical", each["text"]
            assert each["level"] == "info" or each["figure"] not in set(Kind), each["text"]


def upgrade_and_rolling_restart(site: Site) -> None:
    package = site.install_copy()
    site.create(3)
    with Load(site.bootstrap):
        for path in package.rglob("*.py"):
            path.touch()
        site.expect("package-replaced")
        roll_slowly(site)
    expect_quiet(site)
    assert {each["rule"] for each in site.hook.accepted} - HOST_RULES == {"package-replaced"}
    events = [
        (each["series"]["broker"], each["event"]) for each in site.messages("package-replaced")
    ]
    assert sorted(events) == [(node, event) for node in "123" for event in ("cleared", "raised")]


def scaling_and_reassignment(site: Site) -> None:
    site.create(1)
    with Load(site.bootstrap):
        until_second(50)
        site.instance("extend", "--brokers=3")
        site.command("cluster", "replicate", "--all", "--replication-factor=3")
        until_second(55)
        site.instance("extend", "--brokers=4")
        for replicas in ([4, 2, 3], [1, 2, 3]):
            moves = [{"topic": "orders", "partition": n, "replicas": replicas} for n in range(3)]
            plan = site.directory / "plan.json"
            plan.write_text(json.dumps({"version": 1, "partitions": moves}))
            until_second(52)
            options = f"--reassignment-json-file={plan}", "--throttle=100000", "--wait"
            site.command("reassign", "execute", *options)
    site.signal("supervisor", signal.SIGSTOP)
    site.signal("broker-4", signal.SIGTERM)  # its removal
    expect_quiet(site)


def key_rotation(site: Site) -> None:
    keys = site.directory / "keys"
    keys.write_text("11" * 32)
    broker = site.serve({"log.encryption.enable": "true", "log.encryption.key.location": str(keys)})
    site.command("topics", "create", "orders")
    site.command("produce", "orders", stdin="one\n")
    keys.write_text("11" * 32 + "\n" + "22" * 32)
    site.await_evaluations(2)
    site.command(
        "configs", "alter", "--broker=1", f"--add-config=log.encryption.key.location={keys}"
    )
    site.command("produce", "orders", stdin="two\n")
    site.api("DELETE", "topics/orders")
    keys.write_text("22" * 32)
    site.await_evaluations(2)
    broker.stop()
    broker.start()
    expect_quiet(site)


def upgrade_with_open_incidents(site: Site) -> None:
    """PagerDuty gets an incident once, and its resolution from the new release."""
    releases = [unpack(PREVIOUS_RELEASE, site.directory), site.install_copy().parent]
    pagerduty = site.stack.enter_context(running_hook())
    console = f"127.0.0.1:{free_port()}"
    site.browser = Browser(f"http://{console}")
    settings = (
        f"listeners=PLAINTEXT://127.0.0.1:{free_port()}",
        f"management.listener={console}",
        "log.dirs=data",
    )

    @contextmanager
    def running(release: Path) -> Iterator[None]:
        command = [sys.executable, "-Pm", "kavka", "serve", *(f"--set={each}" for each in settings)]
        environment = site.environment | {"PYTHONPATH": str(release)}
        with Popen(command, env=environment, cwd=site.directory, stdout=PIPE) as broker:
            try:
                assert broker.stdout.readline()
                yield
            finally:
                broker.terminate()

    def await_events(count: int) -> None:
        wait_for("the events", lambda: len(pagerduty.accepted) >= count, 60)
        wait_for(
            "their record", lambda: '"unsent":["' not in site.browser.get("/api/v1/alarms").text
        )

    with running(releases[0]):
        rules = site.api("GET", "alarm-rules")["rules"]
        for name in rules:  # a busy machine could raise some of them
            site.api("PUT", f"alarm-rules/{name}", rules[name] | {"enabled": False})
        target = {
            "kind": "webhook",
            "url": pagerduty.url,
            "format": "pagerduty",
            "routing_key": "k",
        }
        site.api("PUT", "channels/pager", {"name": "Pager", "target": target})
        site.api("PUT", "alarm-rules/any", rules["disk-usage"] | {"threshold": 0, "periods": 1})
        await_events(1)
    with running(releases[1]):
        site.api("PUT", "heartbeat", {"url": site.heartbeat.url})
        site.await_evaluations(1)
        site.api("DELETE", "alarm-rules/any")
        await_events(2)
    actions = defaultdict(list)
    for each in pagerduty.accepted:
        actions[each["dedup_key"]].append(each["event_action"])
    assert list(actions.values()) == [["trigger", "resolve"]]


@pytest.mark.parametrize(
    "scenario",
    [
        upgrade_and_rolling_restart,
        scaling_and_reassignment,
        key_rotation,
        upgrade_with_open_incidents,
    ],
)
def test_a_planned_operation_pages_nobody(outcomes, scenario) -> None:
    outcomes[scenario].result()
