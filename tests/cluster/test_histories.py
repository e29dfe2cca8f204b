"""Client histories on three brokers have no anomalies while brokers are killed."""

import threading
from collections.abc import Callable

import pytest

from tests.cluster.kafka_cluster import Cluster, Member
from tests.histories.check import check
from tests.histories.history import Outcome
from tests.histories.workload import Workload
from tests.support.zookeeper import needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.crash, needs_zookeeper]

ROUNDS = 40


def test_the_history_has_no_anomalies_when_leaders_and_coordinators_are_killed(
    cluster: Cluster,
) -> None:
    cluster.create("t", min_insync_replicas="2")
    victims: dict[int, Callable[[], Member]] = {
        60: lambda: cluster.coordinator("t-transactor-0", transactional=True),
        100: lambda: cluster.leader("t"),
        140: cluster.controller,
    }  # keyed by round, of 200 in total (five clients)
    killed = []
    lock = threading.Lock()

    def disturb(turn: int) -> None:
        if turn in victims:
            with lock:
                member = victims[turn]()
                member.kill()
                member.start()
                cluster.wait_for_isr("t", 3)
                killed.append(member.broker_id)

    history = Workload(cluster.bootstrap, "t", 3, rounds=ROUNDS, seed=3).run(disturb)
    assert len(killed) == len(victims)
    assert {op.outcome for op in history.ops if op.transactional} >= {Outcome.OK, Outcome.FAIL}
    assert check(history) == []
