"""``kavka reassign`` with moves between a broker's log directories."""

import json

from tests.process.disk_load import send
from tests.support import cli
from tests.support.broker_process import running_broker, wait_for
from tests.support.confluent import create


def test_verify_waits_until_a_replica_has_left_its_disk(tmp_path):
    disks = [tmp_path / "a", tmp_path / "b"]
    with running_broker(tmp_path, {"log.dirs": f"{disks[0]},{disks[1]}"}) as broker:
        create(broker, "orders")
        assert not send(broker, "orders", 400).errors
        target, source = sorted(disks, key=lambda disk: (disk / "orders-0").exists())
        move = {"topic": "orders", "partition": 0, "replicas": [1], "log_dirs": [str(target)]}
        plan = tmp_path / "plan.json"
        plan.write_text(json.dumps({"version": 1, "partitions": [move]}))
        line = f"reassign --reassignment-json-file {plan} --bootstrap-server {broker.bootstrap}"

        assert cli.run(*line.split(), "--verify").returncode == 0  # as Kafka's tool does
        unmoved = cli.run(*line.split(), "--verify", "--wait")
        assert unmoved.returncode == 1 and "orders-0-1" in unmoved.stderr

        throttle = "--replica-alter-log-dirs-throttle=2000000"
        assert cli.run(*line.split(), "--execute", throttle).returncode == 0
        done = cli.run(*line.split(), "--verify", "--wait")

        assert done.returncode == 0
        assert "completed successfully" in done.stdout
        assert "Clearing broker-level throttles" in done.stdout
        assert (target / "orders-0").exists() and not (source / "orders-0").exists()


def test_a_raised_rate_applies_to_a_running_move(tmp_path):
    disks = [tmp_path / "a", tmp_path / "b"]
    with running_broker(tmp_path, {"log.dirs": f"{disks[0]},{disks[1]}"}) as broker:
        create(broker, "orders")
        assert not send(broker, "orders", 400).errors
        target = min(disks, key=lambda disk: (disk / "orders-0").exists())
        move = {"topic": "orders", "partition": 0, "replicas": [1], "log_dirs": [str(target)]}
        plan = tmp_path / "plan.json"
        plan.write_text(json.dumps({"version": 1, "partitions": [move]}))
        execute = f"reassign --execute --reassignment-json-file {plan}"
        assert cli.kavka(broker, f"{execute} --wait").returncode == 2

        cli.kavka(broker, f"{execute} --replica-alter-log-dirs-throttle 1")
        wait_for("the first chunk", lambda: list(target.glob("*-future/*.log")))
        cli.kavka(broker, f"{execute} --replica-alter-log-dirs-throttle 1000000000")
        wait_for("the move", (target / "orders-0").exists)
