"""A ``Broker`` for unit tests, which has only the components that a test gives it."""

import asyncio
import inspect
from types import SimpleNamespace
from typing import Any

from kavka.broker.context import Broker
from kavka.broker.network.scheduler import Scheduler
from kavka.config.broker import BrokerConfig
from kavka.replication.metadata import MetadataCache
from kavka.runtime.clock import ManualClock


def stub_broker(**components: Any) -> Broker:
    """Return a broker with ``components``. Those that its constructor does not use are None."""
    clock = components.get("clock") or ManualClock()
    loop = SimpleNamespace(call_soon=lambda call: asyncio.get_running_loop().call_soon(call))
    manager = SimpleNamespace(scheduler=Scheduler(loop, clock.monotonic))
    stubs = {
        **dict.fromkeys(inspect.signature(Broker).parameters),
        "config": BrokerConfig(),
        "clock": clock,
        "network": SimpleNamespace(manager=manager),
        "listeners": SimpleNamespace(endpoints={}),
        "metadata": MetadataCache("cluster"),
        "quota_manager": SimpleNamespace(publish_to=lambda publish: None),
        "replicas": SimpleNamespace(purgatory=None),
    }
    return Broker(**{**stubs, **components})
