"""The items that a backup run takes, and the secrets that it seals."""

import asyncio
import base64
import os

import pytest

from kavka.cli.secrets_key import KeyFile
from kavka.client.copy.report import Report
from kavka.client.copy.stored import Item, Stored, unseal
from kavka.client.copy.stored_access import Reading
from kavka.client.copy.stored_backup import take


class Source:
    def __init__(self, *items):
        self._items = list(items)

    async def read(self, *, with_secrets=False):
        return Reading(self._items, 1, frozenset(), "")


def test_a_broker_that_is_down_keeps_its_unchanged_secrets(tmp_path):
    (tmp_path / "key").write_bytes(base64.b64encode(os.urandom(32)))
    key = KeyFile(tmp_path / "key")
    same, replaced, successor = (Item("brokers", "2", name, "secret", name) for name in "abc")
    user = Item("users", "alice", value="hash", fingerprint="d")
    first = asyncio.run(take(Source(same, replaced, user), Stored(), key, Report()))

    report = Report()
    second = asyncio.run(take(Source(same.withheld(), successor.withheld()), first, key, report))
    assert unseal(key, second.sealed) == [same]
    assert report.not_copied == [
        "1 secret settings of brokers that are down, or cannot decrypt them."
    ]


class ConfigSource:
    """A cluster that offers only Kafka's protocol."""

    def __init__(self, item, is_kavka):
        self._item, self._is_kavka = item, is_kavka

    async def read(self):
        return None

    async def read_configs(self):
        return [self._item], []

    async def is_kavka(self):
        return self._is_kavka


ONE_COPY = Item("brokers", "", "min.insync.replicas", "1")


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        (Source(ONE_COPY), [ONE_COPY]),
        (ConfigSource(ONE_COPY, is_kavka=True), [ONE_COPY]),
        (ConfigSource(ONE_COPY, is_kavka=False), []),
    ],
    ids=["Kavka", "Kavka 1.0", "Kafka"],
)
def test_a_minimum_isr_of_one_is_left_out_only_if_kafka_may_have_set_it(source, expected):
    assert asyncio.run(take(source, Stored(), None, Report())).items == expected
