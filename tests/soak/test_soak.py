"""The soak test on one broker and on three, in a short and a full version."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.soak.scenario import LAST_EPOCH, Plan, Soak
from tests.support.broker_process import BrokerProcess
from tests.support.scale import scaled
from tests.support.zookeeper import needs_zookeeper, running_zookeeper

SHORT = Plan(
    backlog_bytes=scaled(120_000_000, default=60_000_000),
    partitions=50,
    first_epoch=LAST_EPOCH - 50,
    steps=(1, 2, 1),
)
FULL = Plan(
    backlog_bytes=1_000_000_000,
    partitions=200,
    first_epoch=0,
    steps=(1, 3, "stop", 2, "kill", 4, "kill", "stop", 1, "kill", 3, "stop", 2),
)
# Three brokers on two cores would need over half an hour for all epochs.
FULL_CLUSTER = FULL._replace(first_epoch=LAST_EPOCH - 1_500)
CLUSTER = (needs_zookeeper, pytest.mark.cluster)


@pytest.mark.java
@pytest.mark.parametrize(
    ("plan", "size"),
    [
        pytest.param(SHORT, 1, id="short-single", marks=pytest.mark.long),
        pytest.param(SHORT, 3, id="short-cluster", marks=(*CLUSTER, pytest.mark.long)),
        pytest.param(FULL, 1, id="full-single", marks=pytest.mark.long),
        pytest.param(FULL_CLUSTER, 3, id="full-cluster", marks=(*CLUSTER, pytest.mark.long)),
    ],
)
def test_stock_clients_see_every_record_and_no_exception(tmp_path: Path, plan: Plan, size: int):
    with ExitStack() as stack:
        shared = {}
        if size > 1:
            zookeeper = stack.enter_context(running_zookeeper(tmp_path / "zookeeper"))
            shared["zookeeper.connect"] = zookeeper.chroot()
        brokers = []
        for number in range(1, size + 1):
            settings = {**shared, "broker.id": str(number)}
            broker = BrokerProcess(tmp_path / f"broker-{number}", settings)
            del broker.settings["group.initial.rebalance.delay.ms"]
            stack.callback(lambda broker=broker: broker.process and broker.kill())
            brokers.append(broker.start())
        soak = Soak(brokers, tmp_path, plan)
        assert soak.run()[:20] == []
        for broker in brokers:
            errors = [line for line in broker.log().splitlines() if " ERROR " in line]
            assert errors == []
    print(f"{len(soak.ledger.acked)} records acknowledged, {len(soak.ledger.aborted)} aborted")
