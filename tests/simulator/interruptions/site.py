"""A simulated cluster whose brokers have names, and the faults that can strike them."""

import asyncio

from kavka.broker.security.acl import nodes as acl_nodes
from kavka.broker.security.acl.model import PatternType, Resource, ResourcePattern
from tests.simulator.agreement import stored_partitions
from tests.simulator.cluster import Cluster
from tests.simulator.damage import sync_segments
from tests.support import secured

TOPIC = "x"
DISKS = ("/first", "/second")
ACL_PATTERN = ResourcePattern(Resource.TOPIC, TOPIC, PatternType.LITERAL)
PAUSE_SECONDS = 4.0  # longer than a session

_SETTINGS = {
    "log.dirs": ",".join(DISKS),
    "min.insync.replicas": "2",
    "authorizer.class.name": secured.AUTHORIZER,
    "super.users": "User:ANONYMOUS",
    "controlled.shutdown.max.retries": "3",
    "replica.lag.time.max.ms": "10000",
    "replica.fetch.wait.max.ms": "1500",
}


class Site(Cluster):
    """Brokers with one letter as their name. C is the first controller."""

    def __init__(self, seed, names, settings):
        super().__init__(seed=seed, machines=names, **_SETTINGS, **settings)
        others = [number for number in self.nodes if number != self.controller()]
        self.ids = dict(zip(names.replace("C", ""), others, strict=True), C=self.controller())
        self.names = {number: name for name, number in self.ids.items()}
        self.tasks = []

    def spawn(self, coroutine):
        """Start work that must end before the cluster counts as settled."""
        self.tasks.append(self.outside.start(coroutine))

    def node(self, name):
        return self.nodes[self.ids[name]]

    def ids_of(self, names):
        return [self.ids[name] for name in names]

    def assignment(self, topic=TOPIC):
        """Return the names of the stored replicas of each partition, such as ``["ABC"]``."""
        return [
            "".join(self.names[number] for number in each.replicas)
            for tp, each in sorted(stored_partitions(self.zookeeper).items())
            if tp.topic == topic
        ]

    def acls(self):
        path = acl_nodes.pattern_path(ACL_PATTERN)
        if self.zookeeper.tree.exists(path) is None:
            return frozenset()
        return acl_nodes.decode_entries(path, self.zookeeper.tree.get(path)[0])

    # -- faults, each of which takes a running broker -------------------------------------------

    def kill(self, node):
        """Kill a broker. It stays down until the other brokers have been judged."""
        node.kill(power=False)

    def lose_power(self, node):
        """Kill a broker, drop its unsynced writes, and start it again at once.

        With a fixed protocol, a partition's last running replica keeps its records, because the
        manual promises nothing for them.
        """
        if "inter.broker.protocol.version" in node.settings:
            for tp, stored in stored_partitions(self.zookeeper).items():
                running = [each for each in stored.replicas if self.nodes[each].is_up]
                if running == [node.broker_id] and node.log(tp):
                    sync_segments(node, tp)
        node.kill(power=True)
        node.start()

    def expire(self, node):
        if store := node.process.store:
            store.disconnect()
            self.zookeeper.expire(store.session_id)

    def lose_responses(self, node):
        """Break a broker's connections, so that the requests in flight are sent twice."""
        if store := node.process.store:
            store.disconnect()
        for link in list(self.network.links):
            if link.server.loop is node.process.loop:
                link.reset()
                link.client.loop.call_soon(link.client.lost)  # before the response arrives

    def pause(self, node):
        loop = node.process.loop

        async def resume():
            await asyncio.sleep(PAUSE_SECONDS)
            loop.resume()

        loop.pause()
        self.spawn(resume())
