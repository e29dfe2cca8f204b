"""The clients that use a site during a procedure, and the checks of what they were promised."""

import asyncio
from contextlib import suppress
from itertools import count

from kavka.protocol.records.batch import iter_batches, read_header
from kavka.protocol.topics import TopicPartition
from kavka.wire_client import BrokerUnavailable
from tests.simulator.agreement import stored_partitions
from tests.simulator.clients import values_of
from tests.simulator.coordinated import Committer, GroupClient
from tests.simulator.interruptions.site import TOPIC
from tests.simulator.store import SESSION_TIMEOUT
from tests.simulator.transactions import TransactionalClient

REPLACED_SECONDS_MAX = SESSION_TIMEOUT + 1.5
"""The longest time for which a running broker may acknowledge writes after it was replaced.

If the controller stalls just after an election, no broker knows of it until its session expires.
"""

_WATCH_SECONDS = 0.25


class Records:
    """A producer with ``acks=all``."""

    def __init__(self, site):
        self._site = site
        self._numbers = count()
        self._acknowledged = []  # topic id, partition and value

    def _stored(self, tp):
        return stored_partitions(self._site.zookeeper).get(tp)

    async def write(self, tp):
        """Write a record to the stored leader, and return whether it was acknowledged."""
        before, value = self._stored(tp), b"%d" % next(self._numbers)
        if before is None or before.state is None or before.state.leader < 0:
            return False
        try:
            if await self._site.send(value, tp=tp, to=before.state.leader):
                return False
        except BrokerUnavailable:
            return False
        after = self._stored(tp)
        if after is not None and after.topic_id == before.topic_id:  # or either topic may have it
            self._acknowledged.append((before.topic_id, tp, value))
        return True

    async def write_during_procedure(self):
        for pause in (0.004, 0.012, 0.036, 0.1, 0):
            await self.write(TopicPartition(TOPIC, 0))
            await asyncio.sleep(pause)

    def problems(self):
        """Check that each replica has its topic's records and no others, and then write again."""
        for tp, stored in stored_partitions(self._site.zookeeper).items():
            if tp.topic != TOPIC:
                continue
            written = {value: topic_id for topic_id, to, value in self._acknowledged if to == tp}
            wanted = {value for value in written if written[value] == stored.topic_id}
            for number in stored.replicas:
                found = {value for _, value in values_of(_content(self._site.log(number, tp)))}
                if wanted - found:
                    yield f"broker {number} lacks acknowledged records of {tp}"
                if found & (written.keys() - wanted):
                    yield f"broker {number} has the deleted topic's records in {tp}"
            if not self._site.run(self.write(tp)):
                yield f"{tp} rejects writes"


class Coordinated:
    """A group that commits offsets, and a transactional producer. Both check their responses."""

    def __init__(self, site):
        self._site = site
        place = site.world, site.network, site.nodes
        self._committer = Committer(1, *place)
        self._transactions = TransactionalClient(2, *place)
        self._clients = self._committer, self._transactions
        group = GroupClient(3, *place)
        group.name = "transactional group"
        self._committer.begin(site.tps[0])
        self._transactions.begin(site.tps, group)
        self._wait_for_progress()

    def _wait_for_progress(self):
        before = {client: client.sent for client in self._clients}
        self._site.wait(lambda: all(client.sent > sent for client, sent in before.items()), 60)

    def problems(self):
        site, (tp,) = self._site, self._site.tps
        self._wait_for_progress()
        for client in self._clients:
            client.stopping = True
        site.wait(lambda: all(client.idle for client in self._clients))
        log = site.log(site.zookeeper.state(tp).leader)
        site.wait(lambda: log.last_stable_offset == log.log_end_offset)
        self._transactions.check(tp, _content(log))
        fetching = self._committer.loop.start(self._committer.fetch(tp))
        site.wait(fetching.done)
        if fetching.result() != self._committer.committed:
            yield "the group has lost its offset"


async def watch_replaced_leaders(site):
    """Fail the simulation if a replaced leader acknowledges an ``acks=1`` write for too long."""
    since = {}
    while True:
        await asyncio.sleep(_WATCH_SECONDS)
        now = site.world.now
        since = {each: since.get(each, now) for each in _replaced_leaders(site)}
        for (number, tp), began in since.items():
            if now - began > REPLACED_SECONDS_MAX:
                with suppress(BrokerUnavailable):
                    if not await site.send(b"late", tp=tp, acks=1, to=number):
                        site.world.violation(
                            f"replaced leader {number} acknowledges writes to {tp}"
                        )


def _replaced_leaders(site):
    for number, node in site.nodes.items():
        if not node.is_ready:
            continue
        for local in node.process.broker.replicas:
            state = site.zookeeper.state(local.topic_partition)
            if local.is_leader and state is not None and state.leader != number:
                yield number, local.topic_partition


def _content(log):
    content, offset = b"", log.log_start_offset
    while offset < log.log_end_offset:
        chunk = bytes(log.read(offset, 1 << 20, log.log_end_offset).view())
        *_, (last, _, _) = iter_batches(chunk)
        offset = read_header(chunk, last).next_offset
        content += chunk
    return content
