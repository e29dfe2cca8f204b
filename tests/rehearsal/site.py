"""The installation under rehearsal, as its operator and its clients reach it."""

import contextlib
import http.client
import json
import random
import re
import shlex
import signal
import socket
import ssl
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from kavka.protocol.messages.k03_metadata import MetadataResponse
from tests.histories.history import Partition
from tests.rehearsal.model import Topic
from tests.rehearsal.probe import MECHANISM, Address, Probe
from tests.rehearsal.programs import Kavka, finish, output_of

if TYPE_CHECKING:
    from tests.rehearsal.feature import Feature

PATIENCE = 150  # seconds to wait for a condition, enough for a busy machine
PUBLIC = "PUBLIC_SASL_SSL"

SETTINGS = {
    # This lets the check read from followers.
    "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
    # The others only save time or CPU.
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "2",
    "share.coordinator.state.topic.num.partitions": "2",
    "group.initial.rebalance.delay.ms": "0",
    "group.consumer.min.heartbeat.interval.ms": "1000",
    "group.consumer.heartbeat.interval.ms": "1000",
    "group.share.heartbeat.interval.ms": "1000",
    "log.initial.task.delay.ms": "1000",
    "log.retention.check.interval.ms": "2000",
    "log.cleaner.backoff.ms": "2000",
    "log.segment.delete.delay.ms": "2000",
}


class Broker(NamedTuple):
    id: int
    address: Address
    public: Address
    replication: Address | None = None
    """The inter-broker listener, if the admin can log in there."""


class Violation(NamedTuple):
    """A broken promise. ``kind`` names the part of the check, or the feature, that found it."""

    kind: str
    text: str


def eventually(attempt: Callable[[], Any], patience: float = PATIENCE) -> Any:
    """Repeat ``attempt`` until it raises no error, and return its result."""
    started = time.monotonic()
    while True:
        try:
            return attempt()
        except AssertionError, OSError:
            waited = time.monotonic() - started
            if waited > patience:
                raise
            time.sleep(min(0.2 + waited / 8, 3))  # polls take CPU from what they wait for


def jaas(user: str, password: str) -> str:
    module = "org.apache.kafka.common.security.scram.ScramLoginModule"
    return f'{module} required username="{user}" password="{password}";'


def properties(settings: dict[str, Any]) -> str:
    return "".join(f"{name}={value}\n" for name, value in settings.items())


def logs_in(directory: Path) -> list[Partition]:
    """Return the partitions in a log directory, without the deleted and the set-aside logs."""
    names = (re.fullmatch(r"(.+)-(\d+)", each.name) for each in directory.glob("*/"))
    return sorted((each[1], int(each[2])) for each in names if each)


def _broker_id_of(directory: Path) -> int:
    return int(re.search(r"broker\.id=(\d+)", (directory / "meta.properties").read_text())[1])


class Site(ABC):
    """Brokers with features. Subclasses start them, by hand or as an instance."""

    def __init__(
        self, directory: Path, program: Kavka, features: "dict[str, Feature]", seed: int
    ) -> None:
        self.directory = directory
        self.program = program
        self.installed = program  # what the brokers run, which differs until the upgrade
        self.features = features
        self.random = random.Random(seed)
        self.cleanup = contextlib.ExitStack()
        self.topics: dict[str, Topic] = {}
        self.is_secure = "security" in features
        self.listener = "SASL_SSL" if self.is_secure else "PLAINTEXT"
        self.listeners = [self.listener, PUBLIC] if "public-access" in features else [self.listener]
        self.passwords = {"admin": self.new_password()}
        self.certs = directory / "certs"
        self.store_password = self.write("store-password.txt", "Keeps-7-stores")
        self.trusted = directory / "trusted.pem"  # the CAs that clients trust
        self.violations: list[Violation] = []  # seen while the current step runs
        self.is_interruption_due = False
        self.was_interrupted = False
        self.has_killed = False  # in any step so far
        self.has_only_copy_lost_power = False  # likewise
        self._resumable_seconds = 1.0
        self.damaged_file: Path | None = None  # the segment that a step has damaged on purpose

    @abstractmethod
    def create(self) -> None:
        """Start the first brokers."""

    @property
    @abstractmethod
    def brokers(self) -> list[Broker]:
        """The brokers that should be running."""

    @property
    @abstractmethod
    def consoles(self) -> list[Address]: ...

    @property
    @abstractmethod
    def log_dirs(self) -> list[Path]: ...

    @property
    @abstractmethod
    def log_files(self) -> list[Path]: ...

    # -- the operator's tools -------------------------------------------------------------------

    def write(self, name: str, text: str) -> Path:
        """Write a private file, and return its path."""
        path = self.directory / name
        path.write_text(text)
        path.chmod(0o600)
        return path

    def new_password(self) -> str:
        return f"Nests-in-{self.random.randrange(10**9)}-chimneys"

    def password_option(self, user: str) -> str:
        return f"--password-file {self.write('password.txt', self.passwords[user])}"

    @property
    def bootstrap(self) -> str:
        return ",".join(str(each.address) for each in self.brokers)

    def admin_settings(self) -> dict[str, str]:
        settings = {"client.id": "admin"}
        if self.is_secure:
            settings |= {
                "security.protocol": "SASL_SSL",
                "sasl.mechanism": MECHANISM,
                "sasl.jaas.config": jaas("admin", self.passwords["admin"]),
                "ssl.truststore.type": "PEM",
                "ssl.truststore.location": str(self.trusted),
            }
        return settings

    def admin_file(self) -> Path:
        return self.write("admin.properties", properties(self.admin_settings()))

    def connection(self, address: Address | None = None) -> str:
        """Return the options that connect a command to the brokers."""
        return f"-b {address or self.bootstrap} --command-config {self.admin_file()}"

    def local(self, line: str) -> str:
        """Run a command in a process of its own, as those on the brokers' files need."""
        return output_of(self.program.run(shlex.split(line)))

    def inline(self, line: str) -> str:
        """Run a short command that may share this process."""
        return output_of(self.program.run_inline(shlex.split(line)))

    def kavka(self, line: str) -> str:
        """Run a short command against the brokers."""
        return self.inline(f"{line} {self.connection()}")

    def through_console(self, line: str) -> str:
        """Run a command that calls the REST API."""
        console = self.consoles[0]
        options = f"--console http://{console}"
        if self.is_secure:
            token = self.write("token.txt", eventually(self.new_token))
            options = f"--console https://{console} --ca-file {self.trusted} --token-file {token}"
        return self.inline(f"{line} {options}")

    def lengthy(self, line: str) -> str:
        """Run a command that takes a while. If an interruption is due, press Ctrl-C and repeat."""
        if self.take_interruption():
            first = self.program.launch(shlex.split(line))
            try:
                first.wait(self.random.uniform(1, 5))
            except subprocess.TimeoutExpired:
                first.send_signal(signal.SIGINT)
                self.was_interrupted = True
            finish(first)
        return output_of(finish(self.program.launch(shlex.split(line))))

    def resumable(self, line: str) -> str:
        """Run a command on a stopped broker's files. In an interrupted step, first kill it once.

        Such commands are short, so the moment is chosen from the duration of the previous one.
        """
        if not self.was_interrupted:
            return self.local(line)
        first = self.program.launch(shlex.split(line))
        try:
            first.wait(self._resumable_seconds * self.random.uniform(0.6, 1))
        except subprocess.TimeoutExpired:
            first.kill()
        printed = finish(first).stdout
        started = time.monotonic()
        printed += output_of(finish(self.program.launch(shlex.split(line))))
        self._resumable_seconds = time.monotonic() - started
        return printed

    def take_interruption(self) -> bool:
        """Return whether to interrupt the action at hand. Only a step's first one is."""
        is_due = self.is_interruption_due
        self.is_interruption_due = False
        return is_due

    def alter(self, entity: str, settings: dict[str, Any]) -> None:
        if settings:
            options = " ".join(f"--add-config '{name}={value}'" for name, value in settings.items())
            self.kavka(f"configs alter {entity} {options} --allow-loss")  # for time_base

    def config_of(self, topic: Topic) -> dict[str, str]:
        config = {}
        if topic.follows_rules:
            for feature in self.features.values():
                config |= feature.rules_in("topic", self)
        return config | topic.config

    def create_topic(self, topic: Topic) -> Topic:
        options = [f"--config {name}={value}" for name, value in self.config_of(topic).items()]
        self.kavka(f"topics create {topic.name} -p {topic.partitions} {' '.join(options)}")
        self.topics[topic.name] = topic

        def assert_known() -> None:  # the next command may ask any broker
            for broker in self.brokers:
                assert topic.name in (each.name for each in self.metadata(broker).topics)

        eventually(assert_known)
        return topic

    def file_settings(self) -> dict[str, str]:
        """Return the settings that every broker's file has."""
        settings = dict(SETTINGS)
        for feature in self.features.values():
            settings |= feature.file_settings(self)
        return settings

    def configure(self, skipped: "Collection[Feature]" = ()) -> None:
        """Set all that ``kavka copy`` omits: passwords, and broker, console and group settings."""
        for feature in self.features.values():
            if feature not in skipped:
                feature.welcome(self, self.brokers)
                feature.configure(self)

    def grant(self) -> None:
        """Set the ACLs and quotas."""
        for feature in self.features.values():
            feature.grant(self)

    def welcome(self, brokers: list[Broker]) -> None:
        """Give new brokers what the manual says that they do not inherit."""
        for feature in self.features.values():
            feature.welcome(self, brokers)

    def equip(self) -> None:
        """Repeat the commands that a new machine needs."""
        for feature in self.features.values():
            feature.equip(self)

    # -- views from the outside -----------------------------------------------------------------

    def listeners_of(self, broker: Broker) -> dict[str, Address]:
        """Return a broker's listeners, including the one for other brokers."""
        addresses = {self.listener: broker.address, PUBLIC: broker.public}
        listeners = {each: addresses[each] for each in self.listeners}
        if broker.replication:
            listeners["REPLICATION"] = broker.replication
        return listeners

    def endpoints(self, only: Collection[str] | None = None) -> Iterator[tuple[str, Address]]:
        """Yield a description and the address of every broker's listeners, or ``only`` of some."""
        for broker in self.brokers:
            for listener, address in self.listeners_of(broker).items():
                if only is None or listener in only:
                    yield f"{listener} of broker {broker.id}", address

    def _tls(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.trusted)
        return context

    @contextlib.contextmanager
    def probe(
        self, address: Address, user: str = "admin", password: str = "", source: str | None = None
    ) -> Iterator[Probe]:
        host, port = address
        with Probe(port, host=host, client_id=user, source=source, timeout=60) as probe:
            probe.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self.is_secure:
                probe.log_in(self._tls(), user, password or self.passwords[user])
            yield probe

    def admits(self, address: Address, user: str = "admin", **options: str) -> bool:
        """Return whether a client gets far enough to see a topic."""
        try:
            with self.probe(address, user, **options) as probe:
                return any(each.partitions for each in probe.metadata().topics)
        except ConnectionError, PermissionError, ssl.SSLError:
            return False

    def metadata(self, broker: Broker | None = None) -> MetadataResponse:
        with self.probe((broker or self.brokers[0]).address) as probe:
            return probe.metadata()

    def assignment(self) -> dict[Partition, list[int]]:
        return {
            (topic.name, partition.partition_index): list(partition.replica_nodes)
            for topic in self.metadata().topics
            for partition in topic.partitions
        }

    def sizes(self, broker: Broker) -> dict[Partition, int]:
        with self.probe(broker.address) as probe:
            return probe.sizes()

    def leftover_logs(self) -> Iterator[str]:
        """Describe the logs on the disks of brokers to which their partitions are not assigned."""
        assignment = self.assignment()
        further = [each for disk in self.log_dirs for each in disk.glob(".brokers/[0-9]*")]
        for directory in (*self.log_dirs, *further):
            for topic, index in logs_in(directory):
                owner = _broker_id_of(directory)
                if owner not in assignment.get((topic, index), ()):
                    yield f"broker {owner} keeps a log of {topic}-{index}"

    def await_no_leftovers(self) -> None:
        """Judge a move or deletion now, because a restart or the next move would clean up."""

        def assert_none() -> None:
            left = list(self.leftover_logs())
            assert not left, left

        eventually(assert_none)

    def assert_in_sync(self) -> None:
        expected = {each.id for each in self.brokers}
        for broker in self.brokers:
            metadata = self.metadata(broker)
            known = {each.node_id for each in metadata.brokers}
            assert known == expected, f"broker {broker.id} knows the brokers {sorted(known)}"
            for topic in metadata.topics:
                for each in topic.partitions:
                    name = f"{topic.name}-{each.partition_index}"
                    assert each.leader_id >= 0, f"{name} has no leader"
                    behind = set(each.replica_nodes) - set(each.isr_nodes)
                    assert not behind, f"{name} is not in sync on {sorted(behind)}"

    def await_in_sync(self) -> None:
        """Wait until every broker knows all others, and no partition is under-replicated."""
        eventually(self.assert_in_sync)

    def http(
        self, address: Address, request: str, body: object = None, **headers: str
    ) -> tuple[Any, http.client.HTTPMessage]:
        """Send a request, such as ``GET /subjects``, and return the response's JSON and headers."""
        if self.is_secure:
            connection = http.client.HTTPSConnection(*address, timeout=60, context=self._tls())
        else:
            connection = http.client.HTTPConnection(*address, timeout=60)
        with contextlib.closing(connection):
            sent = None if body is None else json.dumps(body)
            headers["Content-Type"] = "application/json"
            connection.request(*request.split(), sent, headers)
            response = connection.getresponse()
            text = response.read().decode()
        assert response.status < 300, f"{request} at {address}: {response.status} {text[:200]}"
        return json.loads(text or "null"), response.headers

    def api(self, console: Address, request: str, body: object = None) -> Any:
        """Call the REST API as the admin."""
        headers = {}
        if self.is_secure:
            login = {"name": "admin", "password": self.passwords["admin"]}
            _, received = self.http(console, "POST /api/v1/session", login)
            headers["Cookie"] = received["Set-Cookie"].partition(";")[0]
        return self.http(console, request, body, **headers)[0]

    def new_token(self) -> str:
        body = {"label": "rehearsal", "days": 30}
        return self.api(self.consoles[0], "POST /api/v1/tokens", body)["token"]
