"""The loop of ``kavka consume``, which polls and prints until it is stopped."""

import asyncio
from collections.abc import Awaitable
from typing import Final, NamedTuple

import click

from kavka.cli.output import ProgressLine, sanitize
from kavka.cli.records.record_printer import RecordPrinter
from kavka.cli.records.retry_warnings import RetryWarnings
from kavka.cli.script_mode import is_script
from kavka.cli.signals import run_until_stopped, stop_event
from kavka.client.admin.groups import committed_offsets
from kavka.client.admin.offset_resets import partitions_of
from kavka.client.admin.offsets import list_offsets
from kavka.client.connection import ClusterClient
from kavka.client.consumer.batches import Fetched
from kavka.client.consumer.group import GroupReader
from kavka.client.consumer.subscription import Subscription
from kavka.client.consumer.tail import TailReader, take_records
from kavka.client.errors import unwrap
from kavka.client.properties import ConsumerProperties
from kavka.protocol.messages.k02_list_offsets import LATEST
from kavka.protocol.topics import TopicPartition

_GRACE_SECONDS: Final = 5.0  # for a request that is in flight when --timeout-ms expires


class ConsumeOptions(NamedTuple):
    """The options that select what to consume."""

    subscription: Subscription
    start: int | None  # an offset, EARLIEST or LATEST; None leaves it to auto.offset.reset
    group: str | None
    properties: ConsumerProperties
    idle_timeout: float | None  # in seconds
    outcomes: bool  # whether the output shows the outcome of each record's transaction


class Waiting:
    """The rules for how long a console consumer waits.

    ``kavka consume`` fails if the cluster or the topic is missing at the start, or when the idle
    timeout expires. Kafka's script fails in neither case.
    """

    def __init__(self, options: ConsumeOptions) -> None:
        self._options = options
        self._now = asyncio.get_running_loop().time
        self._since = self._now()

    async def check_start(self, cluster: ClusterClient) -> None:
        """Raise KafkaError or BrokerUnavailable if the command must not start."""
        subscription = self._options.subscription
        if not is_script():
            if isinstance(subscription.topics, str) and not subscription.create:
                await partitions_of(cluster, {subscription.topics: subscription.partitions})
            await cluster.brokers()
        self.restart()

    def restart(self) -> None:
        """Start the idle timeout again."""
        self._since = self._now()

    async def limited[T](self, call: Awaitable[T]) -> T | None:
        """Return the result of ``call``, or None if it blocks a script beyond the idle timeout."""
        timeout = self._options.idle_timeout
        if timeout is None or not is_script():
            return await call
        try:
            async with asyncio.timeout_at(self._since + timeout + _GRACE_SECONDS):
                return await call
        except TimeoutError:
            return None

    def is_over(self, outage: Exception | None) -> bool:
        """Return whether the idle timeout has expired. May raise the current ``outage``."""
        timeout = self._options.idle_timeout
        if timeout is None or self._now() - self._since <= timeout:
            return False
        if is_script():
            click.echo(
                "ERROR Error processing message, terminating consumer process: "
                "org.apache.kafka.common.errors.TimeoutException",
                err=True,
            )
        elif outage is not None:
            raise outage
        return True


class ConsoleConsumer:
    """The state of one ``kavka consume`` run."""

    def __init__(
        self, cluster: ClusterClient, options: ConsumeOptions, printer: RecordPrinter
    ) -> None:
        self._cluster = cluster
        self._options = options
        self._printer = printer
        self._waiting = Waiting(options)
        self._reader = TailReader(
            cluster,
            options.subscription,
            start=options.start,
            in_group=options.group is not None,
            committed=options.properties.committed,
            reset=options.properties.offset_reset,
            outcomes=options.outcomes,
            check_crcs=options.properties.check_crcs,
            broker_bytes=options.properties.fetch_bytes,
            partition_bytes=options.properties.partition_fetch_bytes,
        )
        self._group = None
        if options.group is not None:
            self._group = GroupReader(cluster, options.group, self._reader, options.properties)
        self._printed: dict[TopicPartition, int] = {}  # how far the current poll has been printed
        self._progress = ProgressLine()

    async def run(self) -> None:
        with stop_event() as stopped:
            try:
                await run_until_stopped(self._consume(), stopped)
            finally:
                self._reader.close()
                self._progress.end()
                self._reader.positions |= self._printed
                if self._group is not None and (error := await self._group.close()):
                    click.echo(sanitize(f"WARN: Failed to commit offsets: {error}"), err=True)

    async def _consume(self) -> bool:
        warn = RetryWarnings()
        if not is_script():
            await self._check_positions()
        await self._waiting.check_start(self._cluster)
        while not self._printer.done:
            self._printed = {}
            backlog_reads = self._reader.backlog_reads
            batches = await self._waiting.limited((self._group or self._reader).poll())
            warn(self._reader.problem)
            if batches:
                await self._print_all(batches)
                self._waiting.restart()
            elif self._reader.backlog_reads > backlog_reads:  # records may follow aborted ones
                self._waiting.restart()
            elif self._waiting.is_over(self._reader.outage):
                break
        return False

    async def _check_positions(self) -> None:
        """Raise KafkaError or BrokerUnavailable if a partition's start cannot be looked up."""
        options = self._options
        if options.start is not None and options.start >= 0:
            return
        chosen = options.subscription.partitions
        tps = {
            TopicPartition(topic.name, each.index)
            for topic in await options.subscription.look_up(self._cluster)
            for each in topic.partitions
            if chosen is None or each.index in chosen
        }
        if tps and (group := options.group) is not None:
            tps -= unwrap(await committed_offsets(self._cluster, [group]), group).keys()
        found = await list_offsets(self._cluster, dict.fromkeys(sorted(tps), LATEST))
        for tp in found:
            unwrap(found, tp)

    async def _print_all(self, batches: dict[TopicPartition, Fetched]) -> None:
        self._printed = {tp: fetched.position for tp, fetched in batches.items()}
        for tp, fetched in batches.items():
            while fetched.batches and not self._printer.done:
                printing = asyncio.ensure_future(self._print(tp, fetched))
                try:
                    await asyncio.shield(printing)
                except asyncio.CancelledError:
                    await printing  # finish the write, so that its offsets are committed
                    raise
        if self._printer.writes_to_file:
            self._progress.update(f"{self._printer.count} messages consumed")

    async def _print(self, tp: TopicPartition, fetched: Fetched) -> None:
        records = await take_records(tp, fetched)
        count = await self._printer.write(records)
        self._printed[tp] = fetched.position if count == len(records) else records[count].offset
