"""The Kavka processes behind ``KavkaCluster.java``."""

import contextlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.support.broker_process import BrokerProcess, free_port
from tests.support.zookeeper import ZooKeeper


class _Broker(BrokerProcess):
    """A broker with the listener name and the settings that a test asks for."""

    def __init__(self, broker_id: int, data_dir: Path, settings: Mapping[str, str]) -> None:
        super().__init__(data_dir)
        self.port = free_port()
        self.settings = {
            "broker.id": str(broker_id),
            "listeners": f"{settings['inter.broker.listener.name']}://localhost:{self.port}",
            "log.dirs": str(data_dir),
            "kafka.defaults": "true",
            "management.listener": "",
            **settings,
        }

    def await_ready(self) -> None:
        self.ready_line = self._first_line(180.0)


class Brokers:
    """The brokers of one test method, which has a new cluster for each of its configurations."""

    def __init__(self, zookeeper: ZooKeeper, directory: Path) -> None:
        self._zookeeper = zookeeper
        self._directory = directory
        self._clusters = 0
        self._brokers: list[_Broker] = []

    def handle(self, request: Mapping[str, Any]) -> dict[str, Any]:
        """Carry out a request of the adapter and return the response."""
        try:
            match request:
                case {"action": "create", "brokers": settings}:
                    return self._create(settings)
                case {"action": "start", "broker": broker_id}:
                    if self._brokers[broker_id].process is None:
                        self._brokers[broker_id].start()
                case {"action": "stop", "broker": broker_id}:
                    broker = self._brokers[broker_id]
                    assert broker.process is None or broker.stop() == 0, broker.log()
                case {"action": "destroy" | "finish"}:
                    self.kill()
                case _:
                    raise ValueError(f"unknown request {request}")
        except AssertionError as error:  # a broker did not start or did not stop cleanly
            return {"error": str(error)}
        return {}

    def _create(self, settings: Sequence[Mapping[str, str]]) -> dict[str, Any]:
        """Start a standalone broker, or a cluster on ZooKeeper if the test needs several."""
        self.kill()
        self._clusters += 1
        shared = {"zookeeper.connect": self._zookeeper.chroot()} if len(settings) > 1 else {}
        self._brokers = [
            _Broker(number, self._directory / f"cluster-{self._clusters}-{number}", shared | own)
            for number, own in enumerate(map(dict, settings))
        ]
        for broker in self._brokers:
            broker.launch()
        for broker in self._brokers:
            broker.await_ready()
        return {
            "ports": [broker.port for broker in self._brokers],
            "directories": [str(broker.data_dir) for broker in self._brokers],
        }

    def kill(self) -> None:
        """Kill the brokers that are running."""
        for broker in self._brokers:
            if broker.process is not None:
                with contextlib.suppress(ProcessLookupError):  # it has just exited by itself
                    broker.kill()
