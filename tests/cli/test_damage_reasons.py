"""The reason for a verdict, in the output of the commands and in the broker's log."""

from tests.support.broker_process import running_broker
from tests.support.cli import kavka, run


def test_check_salvage_and_the_broker_give_the_same_reason(tmp_path):
    with running_broker(tmp_path, {"log.segment.bytes": str(1 << 20)}) as broker:
        kavka(broker, "topics create orders -p 1").check_returncode()
        for _ in range(3):
            kavka(broker, "produce orders", stdin="x" * 600_000).check_returncode()
        broker.stop()
        (broker.data_dir / f"orders-0/{1:020}.log").unlink()

        reason = "the gap had records, and no crash explains their absence"
        assert reason in run("check", str(broker.data_dir)).stderr
        assert reason in run("salvage", str(broker.data_dir)).stdout
        broker.start()
        assert reason in broker.log()
