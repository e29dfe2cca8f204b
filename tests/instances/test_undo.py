"""Undoing a failed scaling leaves the instance as it was, or says how to get there."""

import os
import re
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

from kavka.management.instances import operations
from kavka.management.instances.process import find
from kavka.management.instances.states import State
from tests.instances.conftest import created, free_ports
from tests.instances.samples import PASSWORD
from tests.support import cli
from tests.support.broker_process import wait_for
from tests.support.zookeeper import needs_zookeeper

pytestmark = needs_zookeeper


def command(folder, line):
    return cli.run("instance", *line.split(), "--home", str(folder.home.path))


def client(folder, line):
    node = folder.read().nodes[0]
    options = ["--bootstrap-server", f"127.0.0.1:{node.brokers}"]
    if folder.read().user is not None:
        options += ["--command-config", str(folder.path / "own.properties")]
    return cli.run(*line.split(), *options)


def succeeds(done):
    assert done.returncode == 0, done.stderr
    return done.stdout


def follow_advice(message):
    """Run the last commands of an error message in a shell."""
    variables = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    line = message.rpartition("instead, run: ")[2]
    succeeds(subprocess.run(line, shell=True, env=variables, capture_output=True, text=True))


@contextmanager
def failed_scaling(folder, brokers):
    """Scale up while another program takes the last broker's port."""
    started = operations.extend(folder, "me", brokers=brokers)
    with socket.create_server(("127.0.0.1", started.work.size.nodes[-1].clients)):
        wait_for("the failure", lambda: folder.read().state is State.EXTENDEDFAILED, 60)
        yield


def ids(folder):
    return [node.id for node in folder.read().nodes]


def factor(folder, topic):
    return int(
        re.search(
            r"ReplicationFactor: (\d+)", succeeds(client(folder, f"topics describe {topic}"))
        )[1]
    )


def test_a_single_broker_works_as_before_and_can_be_scaled_again(home):
    folder = created(home, "shop", brokers=1, max_brokers=3)
    (folder.path / "broker-2.notes").write_text("mine")
    with failed_scaling(folder, 3):
        succeeds(command(folder, "extend shop --undo"))
    (folder.path / "broker-2.notes").unlink()  # it is still there
    succeeds(client(folder, "topics create after"))
    succeeds(client(folder, "produce after --value one"))
    read = client(folder, "consume after --group billing --from-beginning --max-messages 1")
    assert succeeds(read) == "one\n"
    assert client(folder, "topics create wide --replication-factor 2").returncode  # unregistered

    succeeds(command(folder, "extend shop --brokers 2"))
    succeeds(client(folder, "topics create later"))
    assert (factor(folder, "after"), factor(folder, "later")) == (1, 2)


@pytest.mark.parametrize("login", ["", pytest.param("--user admin", marks=pytest.mark.long)])
def test_the_printed_commands_lead_out_if_a_new_broker_has_replicas(home, tmp_path, login):
    (tmp_path / "password").write_text(PASSWORD)
    folder = home.folder("shop")
    options = f"--brokers 1 --unit MB --port {free_ports(4)}"
    if login:
        options += f" {login} --password-file {tmp_path}/password"
    succeeds(command(folder, f"create shop {options}"))
    with failed_scaling(folder, 4):
        succeeds(client(folder, "topics create alone --replica-assignment 3"))
        succeeds(client(folder, "produce alone --value one"))
        assert command(folder, "extend shop --undo").returncode
        assert ids(folder) == [1, 2, 3, 4]  # not even the empty broker 2 is removed
        succeeds(client(folder, "topics create everywhere"))
        for line in ("freeze shop", "delete shop --confirm shop"):
            assert "kavka instance extend shop --undo --home" in command(folder, line).stderr
        refused = command(folder, "extend shop --undo")
        assert "kavka instance extend shop --retry --home" in refused.stderr
        follow_advice(refused.stderr)
    assert (folder.read().state, ids(folder)) == (State.RUNNING, [1])
    assert succeeds(client(folder, "consume alone --from-beginning --max-messages 1")) == "one\n"
    succeeds(client(folder, "produce everywhere --value two"))
    succeeds(client(folder, "doctor"))
    succeeds(command(folder, "freeze shop"))


def test_the_printed_commands_lead_out_if_only_a_dead_broker_has_a_partition(home, tmp_path):
    folder = created(home, "shop", brokers=2, max_brokers=4)
    with failed_scaling(folder, 4):
        succeeds(client(folder, "topics create orders.eu --replica-assignment 3"))
        succeeds(client(folder, "topics create orders-eu --replica-assignment 3:1"))
        with (folder.path / "broker-3.properties").open("a") as file:
            file.write("num.partitions=none\n")
        find(folder.path / "broker-3.pid").signal(signal.SIGKILL)

        def refusal():
            """Return the error once the brokers have noticed the loss."""
            error = command(folder, "extend shop --undo").stderr
            return "some partitions of orders.eu." in error and error

        wait_for("the loss", refusal)
        plan = tmp_path / "too-late.json"  # a move that cannot end
        plan.write_text(
            '{"version":1,"partitions":[{"topic":"orders.eu","partition":0,"replicas":[1]}]}'
        )
        succeeds(client(folder, f"reassign execute --reassignment-json-file {plan}"))
        advice = wait_for("the same advice", refusal, 5)
        follow_advice(advice)
    assert (folder.read().state, ids(folder)) == (State.RUNNING, [1, 2])
    with pytest.raises(AssertionError):  # the line is run again, and --topic takes a pattern
        follow_advice(advice)
    assert succeeds(client(folder, "topics list")).split() == ["orders-eu"]


def test_a_new_broker_gets_an_unused_id_if_the_stored_ones_are_out_of_order(instance):
    (first,) = instance.read().nodes
    stored = instance.read()
    nodes = [first, *(replace(first, id=each) for each in (3, 2))]
    folder = instance.home.folder("reordered")
    folder.write(replace(stored, id="reordered", name="reordered", nodes=nodes, zookeeper=1))
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(operations, "read_listener_configs", lambda *_: {})
            patch.setattr(operations, "exposed_addresses", lambda *_: [])
            planned = operations.extend(folder, "me", brokers=4, dry_run=True)
    finally:
        folder.delete_record()
    assert [node.id for node in planned.work.size.nodes] == [1, 3, 2, 4]
