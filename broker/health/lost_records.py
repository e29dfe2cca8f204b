"""The advice that names the partitions which may have lost acknowledged records.

A start erases the evidence of a loss, so the advice is kept in the metadata store. It expires once
the broker has run for an hour, so that no downtime or interrupted start can use up its time.
"""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from itertools import groupby
from typing import Final

from kavka.protocol.topics import TopicPartition
from kavka.replication import znodes
from kavka.replication.store.base import MetadataStore, NodeExists, NoNode, StoreError
from kavka.replication.store.retrying import SessionRetryingStore
from kavka.runtime.loggers import get_logger
from kavka.runtime.standing_problems import DETAILS_MAX, Kind, StandingProblems

log = get_logger("kavka.replication")  # its rate limit admits a line for each partition

_STANDING_SECONDS: Final = 3600.0
_NAMED_PER_TOPIC: Final = 3


class LostRecords:
    """One broker's standing problem ``records_lost``. Owned by the event loop."""

    def __init__(self, store: MetadataStore, broker_id: int, problems: StandingProblems) -> None:
        self._store = SessionRetryingStore(store)
        self._path = znodes.lost_records_path(broker_id)
        self._problems = problems
        self._details: list[str] = []
        self._stored: list[str] = []
        self._reported = asyncio.Event()

    async def start(self, log_ends: Mapping[TopicPartition, int]) -> None:
        """Resume the stored advice, and add the logs that this start found incomplete.

        Raises StoreError.
        """
        with suppress(NoNode):
            data, _ = await self._store.get(self._path)
            self._stored = data.decode(errors="replace").splitlines()
            self._details = self._stored
        self._report({tp: f"from offset {end}" for tp, end in log_ends.items()})
        await self._save()

    async def report_unclean_election(self, partitions: Iterable[TopicPartition]) -> None:
        """Add and store partitions whose next leader may lack acknowledged records."""
        self._report(dict.fromkeys(partitions, "in an unclean election"))
        await self._save()

    async def watch(self) -> None:
        """Store further reports, and end the advice an hour after the last."""
        while True:
            self._reported.clear()
            await self._save()
            try:
                async with asyncio.timeout(_STANDING_SECONDS if self._details else None):
                    await self._reported.wait()
            except TimeoutError:
                if not self._reported.is_set():
                    self._show([])

    def _report(self, losses: Mapping[TopicPartition, str]) -> None:
        for tp, how in losses.items():
            log.warning("Acknowledged records may have been lost %s partition=%s", how, tp)
        # A start that follows an interrupted one finds the same losses again.
        distinct = dict.fromkeys([*_describe(losses), *self._details])
        self._show(list(distinct)[:DETAILS_MAX])
        self._reported.set()

    def _show(self, details: list[str]) -> None:
        self._details = details
        self._problems.set(Kind.RECORDS_LOST, details)

    async def _save(self) -> None:
        details = self._details
        if details == self._stored:
            return
        try:
            for path in (znodes.LOST_RECORDS, self._path):
                with suppress(NodeExists):
                    await self._store.create(path)
            await self._store.set(self._path, "\n".join(details).encode())
        except StoreError as error:  # advice must not stop the broker
            log.warning("Failed to save the advice on lost records error=%s", error)
        else:
            self._stored = details


def _describe(losses: Mapping[TopicPartition, str]) -> list[str]:
    """Return one detail for each topic, so that a large topic does not hide the others."""
    details = []
    users_first = sorted(losses, key=lambda tp: (tp.topic.startswith("_"), tp))
    for _, group in groupby(users_first, key=lambda tp: tp.topic):
        partitions = list(group)
        detail = ", ".join(f"{tp} {losses[tp]}" for tp in partitions[:_NAMED_PER_TOPIC])
        if others := partitions[_NAMED_PER_TOPIC:]:
            detail += f" and {len(others)} more of this topic"
        details.append(detail)
    if len(details) > DETAILS_MAX:
        details.insert(0, f"{len(losses)} partitions of {len(details)} topics")
    return details
