"""Random fault injection into a real cluster under load, which must lose no record.

    python -m tests.cluster.faults --seconds 600 --seed 7

Prints the faults and the result. The same seed gives the same faults, but the brokers' reactions
depend on timing.
"""

import argparse
import contextlib
import random
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from kavka.protocol.messages.k43_elect_leaders import (
    ElectLeadersRequest,
    ElectLeadersResponse,
)
from kavka.replication.controller.operations import ElectionType
from tests.cluster.kafka_cluster import SHORT_SESSIONS, Cluster, Member
from tests.cluster.proxy import Proxies
from tests.cluster.verifiable_writer import Writer, compare_replicas, verify_records
from tests.support.broker_process import wait_for
from tests.support.wire import WireClient
from tests.support.zookeeper import ZooKeeper, running_zookeeper

TOPIC = "faulty"
PARTITIONS = 6
SESSION_SECONDS = int(SHORT_SESSIONS["zookeeper.session.timeout.ms"]) / 1000


class Faults:
    """A random sequence of faults, determined by a seed."""

    def __init__(
        self, cluster: Cluster, zookeeper: ZooKeeper, proxies: Proxies, writer: Writer, seed: int
    ) -> None:
        self.cluster = cluster
        self.zookeeper = zookeeper
        self.proxies = proxies
        self.writer = writer
        self.random = random.Random(seed)
        self.done: list[str] = []
        self._began = time.monotonic()

    def inject(self, seconds: float) -> None:
        """Inject one fault after another for ``seconds``. Each fault heals before the next."""
        actions: list[tuple[int, Callable[[], None]]] = [
            (3, self.kill),
            (3, self.pause),
            (2, self.restart),
            (2, self.kill_two),
            (2, self.kill_all),
            (1, self.replace_disk),
            (2, self.replace_last_disks),
            (1, self.roll_back_disk),
            (3, self.cut),
            (3, self.cut_during_election),
            (2, self.elect),
            (1, self.restart_zookeeper),
        ]
        weights = [weight for weight, _ in actions]
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            (_, action), *_ = self.random.choices(actions, weights)
            action()
            time.sleep(self.random.uniform(0.2, 2.0))

    def note(self, what: str) -> None:
        self.done.append(f"{time.monotonic() - self._began:6.1f} s  {what}")
        print(self.done[-1], flush=True)

    def one(self) -> Member:
        return self.cluster[self.random.randint(1, len(self.cluster.members))]

    def kill(self) -> None:
        member, away = self.one(), self.random.uniform(0.0, 4.0)
        self.note(f"kill {member.broker_id} for {away:.1f} s")
        member.kill()
        time.sleep(away)
        member.start()

    def kill_two(self) -> None:
        first, second = self.random.sample(sorted(self.cluster.members), 2)
        self.note(f"kill {first} and {second}")
        self.cluster[first].kill()
        time.sleep(self.random.uniform(0.0, 2.5))
        self.cluster[second].kill()
        time.sleep(self.random.uniform(0.0, 1.0))
        self.cluster[first].launch()
        self.cluster[second].launch()
        self.cluster[first].await_ready()
        self.cluster[second].await_ready()

    def kill_all(self) -> None:
        """Kill all brokers in turn, around their session timeouts, and restart in random order.

        The last leader is therefore not necessarily the first broker to return.
        """
        order = self.random.sample(sorted(self.cluster.members), 3)
        gaps = [self.random.uniform(0.0, 2 * SESSION_SECONDS) for _ in order]
        self.note(f"kill {order} with {', '.join(f'{gap:.1f}' for gap in gaps)} s after each")
        for broker, gap in zip(order, gaps, strict=True):
            self.cluster[broker].kill()
            time.sleep(gap)
        for broker in self.random.sample(order, 3):
            self.cluster[broker].launch()
            time.sleep(self.random.uniform(0.0, 2.0))
        for broker in order:
            self.cluster[broker].await_ready()

    def replace_disk(self) -> None:
        """Bring the last ISR member back first, with an empty disk."""
        order = self._all_in_sync()
        self.note(f"kill {[each.broker_id for each in order]}; the last gets a new disk")
        self._kill_in_turn(order)
        shutil.rmtree(order[-1].data_dir)
        for member in reversed(order):
            member.start()
        self.cluster.wait_for_isr(TOPIC, 3, 90)

    def replace_last_disks(self) -> None:
        """Wipe both electable replicas, leaving the records only on the third."""
        survivor, second, last = order = self._all_in_sync()
        self.note(f"kill {[each.broker_id for each in order]}; the last two get new disks")
        with self.writer.paused():  # otherwise only these two would have some acknowledged records
            self.cluster.wait_for_isr(TOPIC, 3, 90)
            survivor.kill()
            self.cluster.wait_for_brokers([second.broker_id, last.broker_id])
            self._kill_in_turn([second, last])
        for member in (last, second):
            shutil.rmtree(member.data_dir)
            member.start()
        time.sleep(self.random.uniform(0.0, 2.0))
        survivor.start()
        self.cluster.wait_for_brokers(self.cluster.members)
        offline = self._offline()
        self.note(f"unclean election; {offline} partitions are offline")

        def elected() -> bool:
            self._elect(ElectionType.UNCLEAN)
            return not self._offline()

        wait_for("leaders", elected, 60)
        self.cluster.wait_for_isr(TOPIC, 3, 90)

    def roll_back_disk(self) -> None:
        """Bring the last ISR member back first, with an old snapshot of its disk."""
        *_, last = order = self._all_in_sync()
        self.note(f"kill {[each.broker_id for each in order]}; the last gets an old snapshot")
        assert last.stop() == 0, last.log()
        snapshot = shutil.copytree(last.data_dir, last.data_dir.with_suffix(".snapshot"))
        last.start()
        self.cluster.wait_for_isr(TOPIC, 3, 90)
        self._kill_in_turn(order)
        shutil.rmtree(last.data_dir)
        snapshot.rename(last.data_dir)
        for member in reversed(order):
            member.start()
        self.cluster.wait_for_isr(TOPIC, 3, 90)

    def _all_in_sync(self) -> list[Member]:
        """Wait for full ISRs, and return the brokers in random order."""
        self.cluster.wait_for_isr(TOPIC, 3, 90)
        return [self.cluster[each] for each in self.random.sample(sorted(self.cluster.members), 3)]

    def _kill_in_turn(self, order: list[Member]) -> None:
        for member in order:
            # Before or after the controller has detected the previous failure.
            time.sleep(self.random.uniform(0.0, 2 * SESSION_SECONDS))
            member.kill()

    def _offline(self) -> int:
        partitions = self.cluster.metadata().topics[TOPIC].partitions.values()
        return sum(each.leader < 0 for each in partitions)

    def pause(self) -> None:
        member, away = self.one(), self.random.uniform(0.1, 4.0)
        self.note(f"pause {member.broker_id} for {away:.1f} s")
        member.pause()
        time.sleep(away)
        member.resume()

    def restart(self) -> None:
        member = self.one()
        self.note(f"restart {member.broker_id}")
        assert member.stop() == 0, member.log()
        member.start()

    def cut(self) -> None:
        member = self.one()
        self.note(f"cut the connections of {member.broker_id}")
        self.proxies.cut(member.broker_id)

    def cut_during_election(self) -> None:
        """Make one broker unreachable at about the time when another's session expires."""
        killed, cut = self.random.sample(sorted(self.cluster.members), 2)
        after = self.random.uniform(0.5, 1.2) * SESSION_SECONDS
        away = self.random.uniform(0.1, 2 * SESSION_SECONDS)
        self.note(f"kill {killed}, and {after:.1f} s later cut {cut} off for {away:.1f} s")
        self.cluster[killed].kill()
        time.sleep(after)
        self.proxies.block(cut)
        time.sleep(away / 2)
        self.cluster[killed].launch()
        time.sleep(away / 2)
        self.proxies.unblock(cut)
        self.cluster[killed].await_ready()

    def elect(self) -> None:
        self.note("elect preferred leaders")
        self._elect(ElectionType.PREFERRED)

    def _elect(self, election: ElectionType) -> None:
        request = ElectLeadersRequest(
            election_type=election.value, topic_partitions=None, timeout_ms=2000
        )
        for member in self.cluster.members.values():  # only the controller accepts it
            with contextlib.suppress(OSError), WireClient(member.port, timeout=5) as client:
                client.call(request, ElectLeadersResponse, 1)

    def restart_zookeeper(self) -> None:
        away = self.random.uniform(0.0, 4.0)
        self.note(f"ZooKeeper is down for {away:.1f} s")
        self.zookeeper.stop()
        time.sleep(away)
        self.zookeeper.start()


@contextmanager
def proxied_cluster(zookeeper: ZooKeeper, directory: Path) -> Iterator[tuple[Cluster, Proxies]]:
    """Run three brokers that clients and other brokers can reach only through proxies."""
    settings = {**SHORT_SESSIONS, "auto.leader.rebalance.enable": "true"}
    cluster = Cluster(zookeeper, directory, settings=settings)
    proxies = Proxies({member.broker_id: member.port for member in cluster.members.values()})
    for member in cluster.members.values():
        port = proxies.ports[member.broker_id]
        member.settings["advertised.listeners"] = f"PLAINTEXT://127.0.0.1:{port}"
    try:
        yield cluster.start(), proxies
    except BaseException:
        (directory / "logs.txt").write_text(cluster.logs())
        print(f"logs of the brokers: {directory / 'logs.txt'}")
        raise
    finally:
        cluster.stop()
        proxies.close()


def run(zookeeper: ZooKeeper, directory: Path, seconds: float, seed: int) -> str:
    """Inject faults under load, verify the records, and return a one-line summary."""
    with proxied_cluster(zookeeper, directory) as (cluster, proxies):
        cluster.create(TOPIC, PARTITIONS, min_insync_replicas="2")
        # With so many batches, most faults hit a request in flight.
        writer = Writer(cluster, TOPIC, PARTITIONS, rate=1200, linger_ms=5).start()
        faults = Faults(cluster, zookeeper, proxies, writer, seed)
        faults.inject(seconds)
        faults.note("heal")
        writer.progress(90)
        cluster.wait_for_isr(TOPIC, 3, 90)
        writer.stop()
        twice = verify_records(writer)
        size = compare_replicas(cluster, TOPIC, PARTITIONS)
        return (
            f"seed {seed}: {len(faults.done) - 1} faults in {seconds:.0f} s, {writer.count} "
            f"records acknowledged, all present and in order, {twice} duplicated by the client; "
            f"{size} bytes identical on 3 replicas; longest pause {writer.slowest:.1f} s"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=600)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    options = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="kavka-faults-"))
    print(f"seed {options.seed}, {directory}")
    with running_zookeeper(directory / "zookeeper") as zookeeper:
        print(run(zookeeper, directory, options.seconds, options.seed))


if __name__ == "__main__":
    main()
