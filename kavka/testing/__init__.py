"""Kafka-compatible brokers for tests: in memory, quick to start, and with fault injection.

With pytest, request one of the fixtures ``kavka``, ``kavka_cluster`` or ``kavka_broker``::

    def test_order_is_published(kavka):
        publish_order(kavka.bootstrap_servers, order_id=7)
        (record,) = kavka.records("orders", at_least=1)
        assert record.json() == {"id": 7}

Without pytest, use :class:`Kavka` or :class:`KavkaCluster` as a context manager::

    from kavka.testing import Kavka

    with Kavka(seed={"orders": ["one", "two"]}) as k:
        ...  # connect any Kafka client to k.bootstrap_servers

Only the names in this module are public. Its submodules can change in any release.
"""

import sys
from importlib import import_module
from typing import TYPE_CHECKING

from kavka.runtime import unpatched

if TYPE_CHECKING:
    from kavka.protocol.errors import ErrorCode, KafkaError
    from kavka.testing.fixtures.base import SETTINGS
    from kavka.testing.fixtures.broker import Kavka
    from kavka.testing.fixtures.cluster import KavkaCluster
    from kavka.testing.fixtures.fault_api import Fault
    from kavka.testing.messages.request_log import SeenRequest
    from kavka.testing.records import DecodedRecord, NewRecord, Record

__all__ = [
    "SETTINGS",
    "DecodedRecord",
    "ErrorCode",
    "Fault",
    "KafkaError",
    "Kavka",
    "KavkaCluster",
    "NewRecord",
    "Record",
    "SeenRequest",
]

# pytest imports this module in every session, whether or not a test needs a broker. The public
# names are therefore imported on first use.
_DEFINED_IN = {
    "SETTINGS": "kavka.testing.fixtures.base",
    "DecodedRecord": "kavka.testing.records",
    "ErrorCode": "kavka.protocol.errors",
    "Fault": "kavka.testing.fixtures.fault_api",
    "KafkaError": "kavka.protocol.errors",
    "Kavka": "kavka.testing.fixtures.broker",
    "KavkaCluster": "kavka.testing.fixtures.cluster",
    "NewRecord": "kavka.testing.records",
    "Record": "kavka.testing.records",
    "SeenRequest": "kavka.testing.messages.request_log",
}

if not TYPE_CHECKING:  # type checkers would accept any misspelled name

    def __getattr__(name):
        if name not in _DEFINED_IN:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(_DEFINED_IN[name]), name)


unpatched.install()

if "pytest" in sys.modules:
    from kavka.testing.plugin import (  # noqa: F401 - pytest finds the hooks by their names
        kavka,
        kavka_broker,
        kavka_cluster,
        kavka_cluster_session,
        kavka_session,
        pytest_collection_finish,
        pytest_load_initial_conftests,
    )
    from kavka.testing.plugin.hooks import (  # noqa: F401
        pytest_addoption,
        pytest_configure,
        pytest_generate_tests,
        pytest_runtest_call,
        pytest_runtest_makereport,
        pytest_runtest_teardown,
        pytest_terminal_summary,
    )

    # pluggy reads the hooks' options without resolving imports, which a user can make lazy.
    for _name in [each for each in globals() if each.startswith("pytest_")]:
        getattr(sys.modules[__name__], _name)

    __all__ += [
        "kavka",
        "kavka_broker",
        "kavka_cluster",
        "kavka_cluster_session",
        "kavka_session",
    ]
else:
    # Not under pytest, which reads every attribute that dir() lists.
    def __dir__() -> list[str]:
        return [*globals(), *_DEFINED_IN]
