"""Kavka's processes on simulated macOS, and on a system without optional facilities."""

import contextlib
import random
import subprocess
import sys
from pathlib import Path

import psutil
import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.instances.conftest import free_ports
from tests.simulated_os import SYSTEMS, environment
from tests.support.broker_process import free_port, wait_for

ROOT = Path(__file__).resolve().parents[2]

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the simulations need Linux")


def python(system, *arguments):
    command = [sys.executable, *map(str, arguments)]
    return subprocess.run(
        command, env=environment(system), cwd=ROOT, capture_output=True, text=True
    )


def run_tests(system, directory, *arguments):
    options = "--tb=short", f"--basetemp={directory}"
    result = python(system, "-m", "pytest", *options, *arguments)
    print(result.stdout, result.stderr)
    assert result.returncode == 0


@contextlib.contextmanager
def serve(system, directory):
    """Run ``kavka serve`` and yield its address. It is killed at the end, as in a crash."""
    address = f"127.0.0.1:{free_port()}"
    settings = (f"listeners=PLAINTEXT://{address}", f"log.dirs={directory}", "management.listener=")
    command = [sys.executable, "-m", "kavka", "serve", *(f"--set={each}" for each in settings)]
    with subprocess.Popen(command, env=environment(system), stdout=subprocess.PIPE) as process:
        try:
            assert b"kavka is ready" in process.stdout.readline()
            yield address
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("system", "expected"),
    [("bare", "False False True 0 False"), ("macos", "True False False 0 False")],
)
def test_the_simulation_takes_effect(system, expected):
    code = (
        "import os; from kavka.runtime import platform as p; "
        "print(p.MACOS, p.HAS_PROC, p.open_file_limit() is None, p.MSG_MORE, "
        "hasattr(os, 'RWF_NOWAIT'))"
    )
    assert python(system, "-c", code).stdout.strip() == expected


@pytest.mark.parametrize("system", SYSTEMS)
def test_the_boot_id_comes_from_sysctl_on_macos_and_is_optional(system):
    code = "from kavka.storage.directories import meta; print(meta.boot_id(meta.FileSystem()))"
    boot_id = Path("/proc/sys/kernel/random/boot_id").read_bytes().strip().upper()
    assert python(system, "-c", code).stdout.strip() == str(boot_id if system == "macos" else b"")


def test_an_unknown_system_is_an_error():
    env = {**environment("bare"), "KAVKA_SIMULATED_OS": "plan9"}
    assert subprocess.run([sys.executable, "-c", ""], env=env, capture_output=True).returncode


@pytest.mark.parametrize("system", SYSTEMS)
def test_the_fallbacks_pass_the_platform_tests(system, tmp_path):
    run_tests(system, tmp_path, "--noconftest", "tests/unit/runtime/test_platform.py")


@pytest.mark.parametrize("system", SYSTEMS)
def test_large_fetches_after_a_crash(system, tmp_path):
    source = random.Random(1)
    values = [source.randbytes(1000) for _ in range(3000)]
    with serve(system, tmp_path) as address:
        producer = Producer({"bootstrap.servers": address})
        for value in values:
            producer.produce("orders", value, partition=0)
        assert producer.flush(60) == 0
        del producer
    with serve(system, tmp_path) as address:
        consumer = Consumer({"bootstrap.servers": address, "group.id": "unused"})
        consumer.assign([TopicPartition("orders", 0, 0)])
        received = [message.value() for message in consumer.consume(len(values), 60)]
        consumer.close()
    assert received == values


def test_topics_that_differ_only_in_case_never_share_files_on_macos(tmp_path):
    with serve("macos", tmp_path) as address:
        admin = AdminClient({"bootstrap.servers": address})
        admin.create_topics([NewTopic("Orders", 1)])["Orders"].result(60)
        with pytest.raises(KafkaException, match=r"collides with .* Orders .* ignores case"):
            admin.create_topics([NewTopic("orders", 1)])["orders"].result(60)


def test_storage_rejects_a_partition_that_differs_only_in_case_on_macos(tmp_path):
    # The controller does not see this coming if both topics are in one request.
    with serve("macos", tmp_path) as address:
        admin = AdminClient({"bootstrap.servers": address})
        for future in admin.create_topics([NewTopic("Pay", 1), NewTopic("pay", 1)]).values():
            future.result(60)

        def served():
            topics = admin.list_topics(timeout=60).topics
            return [f"{x}-0" for x in ("Pay", "pay") if topics[x].partitions[0].leader >= 0]

        wait_for("one partition to go offline", lambda: len(served()) == 1)
        assert served() == [path.name for path in tmp_path.glob("?ay-0")]


@pytest.mark.long
def test_an_instance_is_created_and_deleted_on_macos(tmp_path):
    def instance(*words):
        return python("macos", "-m", "kavka", "instance", *words, "--home", tmp_path)

    def processes():
        found = psutil.process_iter(["cmdline"])
        return [each for each in found if str(tmp_path) in " ".join(each.info["cmdline"] or ())]

    size = ("--brokers", 1, "--unit", "MB")
    try:
        created = instance("create", "Orders", *size, "--port", free_ports())
        assert "Orders is ready" in created.stdout, created.stderr
        assert len(processes()) == 2  # the supervisor and the broker
        second = instance("create", "orders", *size, "--port", free_ports())
        assert "ignores case" in second.stderr
    finally:
        deleted = instance("delete", "Orders", "--confirm", "Orders")
    assert deleted.returncode == 0, deleted.stderr
    wait_for("the processes to exit", lambda: not processes())


MACOS_SUITE = {
    "fixture": "tests/fixture",
    "serve": """tests/process/test_life.py tests/process/test_encryption.py
        tests/process/test_deleted_files.py tests/crash/test_kill.py""",
    "console": "tests/console",
    "cli": """tests/cli/test_commands.py tests/cli/test_more_commands.py
        tests/cli/test_console_commands.py tests/cli/test_doctor.py""",
    "instances": "tests/instances",
}
NEED_LINUX = (
    # These connect from 127.0.0.2.
    "test_source_rules_are_enforced_and_the_matching_rule_is_reported",
    "test_rejected_and_misdirected_connections_are_counted",
    # These connect to 127.9.9.9.
    "test_copied_files_work_after_a_renewal_and_a_new_password",
    "test_the_public_files_trust_only_the_served_cas_and_those_of_certs",
    # This expects the metrics of disk traffic and of the event loop's load.
    "test_all_metrics_are_exposed_after_produce_and_consume",
    # Trio sees Linux, and would use epoll.
    "trio",
)


@pytest.mark.long
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("part", MACOS_SUITE)
def test_the_suite_passes_on_macos(part, tmp_path):
    selection = ("-m", "not cluster and not java", "-k", f"not ({' or '.join(NEED_LINUX)})")
    run_tests("macos", tmp_path, *selection, *MACOS_SUITE[part].split())
