"""A cluster, its consoles, its registries and the commands, all with five-second SASL sessions.

``KAVKA_SESSION_TEST_SECONDS`` sets the duration of the load.
"""

import http.client
import itertools
import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from tests.cluster.kafka_cluster import Cluster
from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.cli import run
from tests.support.registry_client import RegistryClient, avro, basic
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_zookeeper]

SECONDS = float(os.environ.get("KAVKA_SESSION_TEST_SECONDS", 130))  # alarms are checked each minute
USER, PASSWORD = "admin", "Nests-in-9-chimneys"
MECHANISM = "SCRAM-SHA-256"
JAAS = (
    "org.apache.kafka.common.security.scram.ScramLoginModule required "
    f'username="{USER}" password="{PASSWORD}";'
)
SHORT_SESSIONS = {
    "listener.security.protocol.map": "SASL:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT",
    "inter.broker.listener.name": "SASL",
    "sasl.mechanism.inter.broker.protocol": MECHANISM,
    "listener.name.sasl.scram-sha-256.sasl.jaas.config": JAAS,
    "connections.max.reauth.ms": "5000",
    "super.users": f"User:{USER}",
}
TOPICS = {"acks-0": "0", "acks-1": "1", "acks-all": "all"}
# These alarms measure the machine, which other tests share.
MACHINE_RULES = (
    "cpu-core-load", "memory-usage", "disk-usage", "volume-usage", "slow-disk", "broker-saturated",
)  # fmt: skip
SIGNS_OF_TROUBLE = ("session has expired", "Login denied", " ERROR ", "Traceback")


def listeners():
    """Return the SASL listener, and a plaintext one that only the test's helpers use."""
    return {"listeners": f"SASL://127.0.0.1:{free_port()},PLAINTEXT://127.0.0.1:{free_port()}"}


def sasl_address(broker):
    return broker.settings["listeners"].partition(",")[0].removeprefix("SASL://")


def add_user(directory, *target):
    secret = directory / "password"
    secret.write_text(PASSWORD)
    done = run("users", "set", USER, "--password-file", str(secret), *target)
    assert done.returncode == 0, done.stderr


class Command:
    """A ``kavka`` command that keeps running, with its output in files."""

    def __init__(self, directory, name, *words):
        self.out, self.err = directory / f"{name}.out", directory / f"{name}.err"
        with self.out.open("w") as out, self.err.open("w") as err:
            line = [sys.executable, "-P", "-m", "kavka", *map(str, words)]
            self.process = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=out, stderr=err)

    def assert_running(self):
        assert self.process.poll() is None, self.err.read_text()

    def write(self, line):
        self.assert_running()
        os.write(self.process.stdin.fileno(), f"{line}\n".encode())

    def finish(self):
        self.process.stdin.close()
        assert self.process.wait(120) == 0, self.err.read_text()

    def close(self):
        self.process.kill()
        self.process.stdin.close()
        self.process.wait()


@pytest.fixture
def source(zookeeper, tmp_path):
    console = {"management.listener": "127.0.0.1:0", "management.local.access": "none"}
    cluster = Cluster(zookeeper, tmp_path, 0, SHORT_SESSIONS | console)
    add_user(tmp_path, "--set", f"zookeeper.connect={cluster.connect}")
    for broker_id in (1, 2, 3):
        registry = {"schema.registry.listener": f"127.0.0.1:{free_port()}"}
        cluster.add(broker_id, listeners() | registry)
    try:
        cluster.start()
        for topic in TOPICS:
            cluster.create(topic, partitions=3, replicas=3)
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def target(tmp_path):
    with running_broker(tmp_path / "target", SHORT_SESSIONS | listeners()) as broker:
        add_user(tmp_path, "-b", broker.settings["listeners"].rpartition("://")[2])
        yield broker


def log_in(member):
    browser = Browser(member.console)
    given = {"name": USER, "password": PASSWORD}
    assert browser.send("POST", "/api/v1/session", given).status == 204
    return browser


def browse(cluster, stop):
    """Use each console and registry in turn, so that their pooled connections also lie idle."""
    members = list(cluster.members.values())
    browsers = {member: log_in(member) for member in members}
    paths = ["/", *(f"/api/v1/topics/{topic}/records?limit=5" for topic in TOPICS)]
    for number, member in enumerate(itertools.cycle(members)):
        with ThreadPoolExecutor(len(paths)) as callers:
            for response in callers.map(browsers[member].get, paths):
                assert response.status == 200, response.text
        url = f"http://{member.settings['schema.registry.listener']}"
        RegistryClient(url, basic(USER, PASSWORD)).register(f"s{number}", avro(f"f{number}"))
        if stop.wait(3):
            return


def follow(browser, stop):
    """Read a live tail until ``stop``, and return the number of its records."""
    cookie = "; ".join(f"{name}={value}" for name, value in browser.cookies.items())
    with closing(http.client.HTTPConnection(browser.url.netloc, timeout=60)) as connection:
        connection.request("GET", "/api/v1/topics/acks-1/records:follow", None, {"Cookie": cookie})
        with connection.getresponse() as response:
            count = 0
            while not stop.is_set():
                line = response.readline()
                assert line and not line.startswith(b"event: error"), response.readline()
                count += line.startswith(b"data:")
            return count


def test_nothing_fails_and_no_alarm_fires(source, target, tmp_path):
    login = tmp_path / "client.properties"
    login.write_text(
        f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism={MECHANISM}\nsasl.jaas.config={JAAS}\n"
    )
    at_source = "-b", sasl_address(source[1]), "--command-config", login
    at_target = "-b", sasl_address(target), "--command-config", login
    stop = threading.Event()
    with ExitStack() as stack:

        def start(name, *words):
            return stack.enter_context(closing(Command(tmp_path, name, *words)))

        everything = "--include", "acks-.*", "--from-beginning"
        consumer = start("consume", "consume", *everything, "--group", "g", *at_source)
        copier = start(
            "copy", "copy", "--follow", "--topic", "acks-.*",
            "--from", sasl_address(source[2]), "--from-config", login,
            "--to", sasl_address(target), "--to-config", login,
        )  # fmt: skip
        producers = {
            topic: start(topic, "produce", topic, "--request-required-acks", acks, *at_source)
            for topic, acks in TOPICS.items()
        }
        threads = stack.enter_context(ThreadPoolExecutor())
        stack.callback(stop.set)
        browsing = threads.submit(browse, source, stop)
        following = threads.submit(follow, log_in(source[3]), stop)

        sent = []
        end = time.monotonic() + SECONDS
        while time.monotonic() < end and not (browsing.done() or following.done()):
            for topic, producer in producers.items():
                sent.append(f"{topic} {len(sent)}")
                producer.write(sent[-1])
            time.sleep(0.25)
        stop.set()
        browsing.result()
        assert following.result() > 0

        for producer in producers.values():
            producer.finish()
        wait_for("all records", lambda: len(consumer.out.read_text().splitlines()) >= len(sent))
        consumer.assert_running()
        assert sorted(consumer.out.read_text().splitlines()) == sorted(sent)
        copier.assert_running()
        copier.process.send_signal(signal.SIGINT)
        copier.finish()
        copied = start("copied", "consume", *everything, "--max-messages", len(sent), *at_target)
        copied.finish()
        assert sorted(copied.out.read_text().splitlines()) == sorted(sent)

    alarms = log_in(source[1]).get("/api/v1/alarms").json
    raised = [each for each in alarms["open"] + alarms["past"] if each["raised_ms"]]
    assert [each["text"] for each in raised if each["rule"] not in MACHINE_RULES] == []
    lines = (source.logs() + target.log()).splitlines()
    assert [line for line in lines if any(sign in line for sign in SIGNS_OF_TROUBLE)] == []
