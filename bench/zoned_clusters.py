"""A cluster of any contender with one broker in each zone of the drills' network."""

import contextlib
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench.brokers import Broker, BrokerFactory, Kafka
from bench.clusters import NO_CONSOLE, Cluster, kafka_nodes
from tests.drills.network import Host
from tests.drills.servers import ZooKeeper
from tests.support.broker_process import free_port, wait_for


@contextlib.contextmanager
def running_ensemble(hosts: Sequence[Host]) -> Iterator[str]:
    """Run a ZooKeeper server on each host, and provide their addresses."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kavka-bench-")))
        servers = [ZooKeeper(directory / host.address, host, hosts) for host in hosts]
        for server in servers:
            stack.callback(server.kill)
            server.launch()
        wait_for("ZooKeeper to serve", lambda: all(server.mode() for server in servers))
        yield ",".join(server.address for server in servers)


@contextlib.contextmanager
def zoned_cluster(
    make: BrokerFactory, hosts: Sequence[Host], ensemble: str, settings: Mapping[str, str]
) -> Iterator[Cluster]:
    """Run a broker on each host. Kafka's nodes are also controllers, and ignore ``ensemble``."""
    if make is Kafka:
        brokers = kafka_nodes([host.address for host in hosts])
    else:
        brokers = [_kavka(make, number, host, ensemble) for number, host in enumerate(hosts, 1)]
    with contextlib.ExitStack() as stack:
        for broker in brokers:
            stack.callback(broker.remove)
            broker.settings.update(settings)
            broker.prepare()
        with ThreadPoolExecutor(len(hosts)) as starting:
            list(starting.map(_start, brokers, hosts))
        cluster = Cluster(brokers)
        cluster.await_in_sync()
        yield cluster


def _kavka(make: BrokerFactory, number: int, host: Host, ensemble: str) -> Broker:
    store = f"{ensemble}/{make.name}"
    broker = make({"broker.id": str(number), "zookeeper.connect": store, **NO_CONSOLE})
    broker.bootstrap = f"{host.address}:{free_port()}"
    broker.settings["listeners"] = f"PLAINTEXT://{broker.bootstrap}"
    return broker


def _start(broker: Broker, host: Host) -> None:
    with host.entered():
        broker.start()
