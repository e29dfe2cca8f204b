"""A cluster under load, with the steps and checks that the scenarios are made of."""

import itertools
import json
import subprocess
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from confluent_kafka.admin import AdminClient, NewTopic

from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from tests.cluster.verifiable_writer import log_bytes
from tests.drills.librdkafka import PARTITIONS
from tests.drills.load import LIBRARIES, TOPICS, Clients, client_command
from tests.drills.network import Host, Network, Zones, private_network
from tests.drills.observer import Observer
from tests.drills.servers import KAVKA, PER_MACHINE, STEP, Broker, KafkaBroker, ZooKeeper
from tests.support.broker_process import TIMEOUT_FACTOR, wait_for
from tests.support.volumes import mounted

IDS = (1, 2, 3)
_SECOND = 10**9


class Setup(NamedTuple):
    """The cluster that a drill runs on."""

    of_controller: bool = False  # whether the victim is the controller
    volumes: int = 0  # the victim's log directories, if they must be file systems of their own
    logs_exception: bool = False  # whether the victim is expected to log one
    kafka: bool = False  # run Apache Kafka instead
    program: str = KAVKA
    per_machine: int = 1  # brokers; each of the drill's Broker objects then stands for a machine
    settings: Mapping[str, str] = {}
    zones: Zones | None = None  # with one broker and one ZooKeeper server in each


class Drill:
    """Three brokers and three ZooKeeper servers under load.

    The ``victim`` leads a third of the partitions, and coordinates all groups and transactions.
    """

    def __init__(self, directory: Path, setup: Setup, network: Network, cleanup: ExitStack) -> None:
        self.directory = directory
        self.setup = setup
        self.network = network
        self.zookeepers: list[ZooKeeper] = []
        self.brokers: list[Broker] = []
        self.clients = [Clients(directory / library, library) for library in LIBRARIES]
        self._cleanup = cleanup
        self._fault = 0
        self._turns = itertools.count()
        self._began = time.monotonic_ns()
        if not setup.kafka:
            self._start_zookeepers()
        self.victim = self._start_brokers()
        self.others = [each for each in self.brokers if each is not self.victim]
        self.bootstrap = ",".join(each.bootstrap for each in self.brokers)
        self._start_load()
        self.observer = Observer(self.brokers)
        cleanup.callback(self.observer.stop)
        self.await_service()
        self._await_full_isrs()

    # -- steps of a scenario ----------------------------------------------------------------

    def note(self, text: str) -> None:
        """Append a line to the drill's own log."""
        seconds = (time.monotonic_ns() - (self._fault or self._began)) / _SECOND
        with (self.directory / "drill.log").open("a") as log:
            print(f"{time.strftime('%T')} {seconds:6.1f} s  {text}", file=log)

    def begin(self) -> None:
        """Mark the moment of the fault, from which the pauses are measured."""
        self._fault = time.monotonic_ns()
        self.note(f"fault; victim {self.victim.id}, controller {self.controller.id}")

    def hold(self, seconds: float) -> None:
        """Let the fault last until ``seconds`` after its beginning."""
        time.sleep(max(0.0, seconds - (time.monotonic_ns() - self._fault) / _SECOND))

    def hosts(self, servers: Collection[Broker | ZooKeeper]) -> list[Host]:
        return [each.host for each in servers]

    def zookeeper(self, mode: str) -> ZooKeeper:
        """Return the ensemble's ``leader``, or a ``follower``."""
        return next(each for each in self.zookeepers if each.mode() == mode)

    def await_service(self, *, transactions: bool = True) -> None:
        """Wait until new records pass through every partition to every consumer."""
        moment = time.monotonic_ns()
        for each in self.clients:
            wait_for(
                f"service for the {each.library} clients",
                lambda each=each: each.served_since(moment, transactions=transactions),
                45,
            )
        self.note("all clients are served" if transactions else "plain records are served")

    def await_failover(self) -> None:
        """Wait until the other brokers lead all partitions, and the victim has left the ISRs."""
        wait_for("new leaders and ISRs", lambda: None not in self._failover_times().values())
        self.note("the victim has left all ISRs")

    def await_doctor(
        self, problems: Collection[str] = (), *, through: Collection[Broker] | None = None
    ) -> None:
        """Wait until ``kavka doctor`` reports exactly ``problems`` through each of these brokers.

        A problem is the title of a health check, which may be followed by a colon and a part of its
        text.
        """
        if self.setup.kafka:
            return
        expected = {title: text for title, _, text in (each.partition(": ") for each in problems)}
        for broker in self.brokers if through is None else through:
            deadline = time.monotonic() + 20 * TIMEOUT_FACTOR
            while True:
                status, found = _doctor(broker)
                self.note(f"doctor through {broker.id}: status {status}, {found}")
                matches = all(text in found.get(title, "") for title, text in expected.items())
                if matches and found.keys() == expected.keys() and status == bool(found):
                    break
                assert time.monotonic() < deadline, (
                    f"doctor through {broker.id} reports {found} with status {status}, "
                    f"but the problems are {list(problems)}"
                )
                time.sleep(3)  # each attempt starts a process

    def await_health(self) -> None:
        """Wait until the cluster is whole again, serves all clients, and says so."""
        self.note("waiting for health")
        self._await_full_isrs()
        self.note("all ISRs are full")
        self.await_service()
        for server in self.zookeepers:
            # One that was cut off rejoins only at TCP's next retransmission, up to 120 s later.
            wait_for("ZooKeeper to serve", server.mode, 60)
        self.await_doctor()

    def create_topic(self, name: str) -> None:
        """Create a topic in which each broker is the preferred leader of one partition."""
        placement = []
        for first in range(PARTITIONS):
            ids = [each.ids[next(self._turns) % len(each.ids)] for each in self.brokers]
            next(self._turns)  # so that the next partition has other brokers
            placement.append([*ids[first:], *ids[:first]])
        admin = self._admin()
        admin.create_topics([NewTopic(name, PARTITIONS, replica_assignment=placement)])[
            name
        ].result()

    def delete_topic(self, name: str) -> None:
        admin = self._admin()
        admin.delete_topics([name])[name].result()

    def elect_preferred_leaders(self) -> None:
        """Give the victim its leaderships back, which otherwise takes up to five minutes."""
        election = ("elect", "--election-type", "preferred", "--all-topic-partitions")
        command = [KAVKA, *election, "--bootstrap-server", self.bootstrap]
        subprocess.run(command, check=True, capture_output=True)
        self.await_service()
        time.sleep(2)  # the clients' pause from this election must not count as the fault's

    def check_spread(self) -> None:
        """Check that every broker has replicas, and that each partition is on all machines."""
        metadata = wait_for("metadata", self.brokers[0].metadata)
        placements = [each.replica_nodes for topic in metadata.topics for each in topic.partitions]
        assert all(sorted(id_ % STEP for id_ in each) == list(IDS) for each in placements)
        assert set().union(*placements) == {id_ for each in self.brokers for id_ in each.ids}

    def leader_changes(self) -> int:
        """Return how often the most affected partition has changed its leader since the fault."""
        return self.observer.leader_changes(self._fault)

    def evictions(self) -> int:
        """Return how often a running broker was evicted."""
        return sum(each.log().count("evicted although it is running") for each in self.brokers)

    # -- the result -------------------------------------------------------------------------

    def finish(self) -> dict[str, float | None]:
        """Check that the cluster heals and has lost nothing, and return the measurements."""
        self.await_health()
        for each in self.clients:
            each.finish()
        records = sum(each.verify(self.bootstrap) for each in self.clients)
        wait_for("identical replicas", self._replicas_are_identical)
        results = self._failover_times()
        for each in self.clients:
            results |= each.pauses(self._fault - _SECOND)
            for error in dict.fromkeys(each.errors):
                self.note(f"client error: {error}")
        for broker in self.others if self.setup.logs_exception else self.brokers:
            assert "Traceback" not in broker.log(), f"broker {broker.id} logged an exception"
        errors = sum(len(each.errors) for each in self.clients)
        return results | {
            "records": records,
            "errors": errors,
            "leader changes": self.leader_changes(),
            "evictions": self.evictions(),
        }

    def _failover_times(self) -> dict[str, float | None]:
        victim, until = self.victim.ids, self.observer.seconds_until
        return {
            "leaders": until(lambda each: each.leader not in (*victim, -1), self._fault),
            "ISRs": until(lambda each: each.isr.isdisjoint(victim), self._fault),
        }

    def _replicas_are_identical(self) -> bool:
        for topic, index in itertools.product(TOPICS, range(PARTITIONS)):
            copies = [
                log_bytes(path)
                for broker in self.brokers
                for log_dir in broker.all_log_dirs
                if (path := log_dir / f"{topic}-{index}").exists()
            ]
            if len(copies) != len(IDS) or len(set(copies)) != 1:
                return False
        return True

    def _await_full_isrs(self) -> None:
        def is_whole(broker: Broker) -> bool:
            assert broker.is_running, f"broker {broker.id} has exited:\n{broker.log()[-3000:]}"
            time.sleep(0.2)  # the metadata of all topics is too large to poll rapidly
            metadata = broker.metadata()
            return (
                metadata is not None
                and len(metadata.brokers) == sum(len(each.ids) for each in self.brokers)
                and all(
                    each.leader_id >= 0 and len(each.isr_nodes) == len(IDS)
                    for topic in metadata.topics
                    for each in topic.partitions
                )
            )

        wait_for("full ISRs on all brokers", lambda: all(map(is_whole, self.brokers)), 45)

    # -- startup ----------------------------------------------------------------------------

    def _start_zookeepers(self) -> None:
        hosts = [self.network.add_host(10 + number, zone=number) for number in IDS]
        for number, host in zip(IDS, hosts, strict=True):
            server = ZooKeeper(self.directory / f"zookeeper-{number}", host, hosts)
            self.zookeepers.append(server)
            self._cleanup.callback(server.kill)
            server.launch()
        for server in self.zookeepers:
            _poll_slowly("ZooKeeper to serve", server.mode)

    def _start_brokers(self) -> Broker:
        """Start the brokers, and return the victim."""
        hosts = [self.network.add_host(number, zone=number) for number in IDS]
        for number, host in zip(IDS, hosts, strict=True):
            directory = self.directory / f"broker-{number}"
            if self.setup.kafka:
                broker = KafkaBroker(directory, host, hosts)
            else:
                broker = Broker(directory, host, number)
                ensemble = ",".join(each.address for each in self.zookeepers)
                broker.settings["zookeeper.connect"] = f"{ensemble}/kafka"
                broker.program = self.setup.program
                if self.setup.per_machine > 1:
                    broker.settings[PER_MACHINE] = str(self.setup.per_machine)
            if self.setup.zones:
                broker.settings["broker.rack"] = f"zone-{number}"
            broker.settings |= self.setup.settings
            self.brokers.append(broker)
        # Kavka's first broker becomes the controller, so the victim is known before it starts.
        victim = self.brokers[0 if self.setup.of_controller else -1]
        if self.setup.volumes:
            victim.log_dirs = [self._mount(victim, n) / "data" for n in range(self.setup.volumes)]
        for broker in self.brokers:
            self._cleanup.callback(broker.kill)
            broker.launch()
            if not self.setup.kafka:
                _poll_slowly("a controller", lambda each=broker: each.controller_id() > 0)
        self._await_full_isrs()
        self.controller = self.brokers[self.brokers[0].controller_id() % STEP - 1]
        if self.setup.kafka:
            is_controller = self.setup.of_controller
            return next(b for b in self.brokers if (b is self.controller) == is_controller)
        return victim

    def _admin(self) -> AdminClient:
        return AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0})

    def _mount(self, broker: Broker, number: int) -> Path:
        parent = broker.directory / f"disk-{number}"
        parent.mkdir()
        return self._cleanup.enter_context(mounted("ext4", parent))

    def _start_load(self) -> None:
        for name in TOPICS:
            self.create_topic(name)
        for each in self.clients:
            self._cleanup.callback(each.kill)
            each.start(
                self.bootstrap,
                transactional_id=self._key_on_victim(each.library, key_type=1),
                group=self._key_on_victim(each.library, key_type=0),
            )

    def _key_on_victim(self, prefix: str, key_type: int) -> str:
        """Return a group or transactional id whose coordinator is the victim."""
        keys = (f"{prefix}-{number}" for number in itertools.count())

        def try_next() -> str | None:
            request = FindCoordinatorRequest(key=next(keys), key_type=key_type)
            with self.victim.connect() as client:
                found = client.call(request, FindCoordinatorResponse, 1).node_id
            return request.key if found in self.victim.ids else None

        return wait_for("a coordinator", try_next)


def _poll_slowly(what: str, condition: Callable[[], object]) -> None:
    """Wait for a process that is starting, without taking the CPU from it."""
    wait_for(what, lambda: time.sleep(0.2) or condition())


def _doctor(broker: Broker) -> tuple[int, dict[str, str]]:
    """Run ``kavka doctor``. Return its exit status, and the texts of the failed health checks."""
    command = [KAVKA, "doctor", "--json", "--bootstrap-server", broker.bootstrap]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.stdout, done.stderr
    findings = [each for each in json.loads(done.stdout) if each["step"] == "health"]
    if not findings:
        return done.returncode, {"no health checks": done.stdout}
    return done.returncode, {
        each["subject"]: each["detail"] for each in findings if not each["good"]
    }


@contextmanager
def running_drill(directory: Path, setup: Setup) -> Iterator[Drill]:
    """Start a cluster and its load in a private network, which the calling thread enters."""
    for library in LIBRARIES:
        client_command(library)  # Maven cannot download from inside the private network
    with private_network(setup.zones) as network, ExitStack() as cleanup:
        yield Drill(directory, setup, network, cleanup)
