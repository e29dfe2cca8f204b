"""The JVM that runs Kafka's tests, through ``Runner.java``."""

import json
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests import java
from tests.support.broker_process import TIMEOUT_FACTOR
from tests.support.zookeeper import ZooKeeper, running_zookeeper
from tests.upstream.brokers import Brokers

_ADAPTER = Path(__file__).parent / "java"
_RELEASE = "integration-tests-4.3"
_TIMEOUT = 60 * TIMEOUT_FACTOR  # seconds without a request or a result from a test


def fetch() -> None:
    """Download the tests and the compiler, unless they are cached."""
    java.class_path(_RELEASE)
    java.class_path("compiler")


class Runner:
    """A handle on the JVM, which can run tests from several threads."""

    def __init__(self, greeting: str, zookeeper: ZooKeeper, directory: Path) -> None:
        assert greeting, f"the JVM did not start: see {directory / 'jvm.log'}"
        announced = json.loads(greeting)
        self.tests: list[str] = announced["tests"]
        self._port = announced["port"]
        self._zookeeper = zookeeper
        self._directory = directory

    def run(self, test: str) -> str:
        """Run a test and return its stack traces, or "" if it passed.

        The brokers' logs and data are kept only after a failure.
        """
        directory = self._directory / test
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
        brokers = Brokers(self._zookeeper, directory)
        try:
            failure = self._serve(test, brokers)
        except TimeoutError:
            failure = f"the test hung for {_TIMEOUT} s"
        finally:
            brokers.kill()
        if not failure:
            shutil.rmtree(directory, ignore_errors=True)  # a log cleaner may still be writing
        return failure

    def _serve(self, test: str, brokers: Brokers) -> str:
        with (
            socket.create_connection(("127.0.0.1", self._port), _TIMEOUT) as connection,
            connection.makefile("rb") as lines,
        ):
            connection.sendall(json.dumps({"test": test}).encode() + b"\n")
            for request in map(json.loads, lines):
                connection.sendall(json.dumps(brokers.handle(request)).encode() + b"\n")
                if request["action"] == "finish":
                    return request["failure"]
        return "the JVM closed the connection"


@contextmanager
def running(directory: Path) -> Iterator[Runner]:
    """Compile the adapter, and run the JVM and ZooKeeper for the duration of the block."""
    libraries = java.class_path(_RELEASE)
    (tests,) = (jar for jar in libraries.split(":") if "clients-integration-tests" in jar)
    classes, temporary = directory / "classes", directory / "tmp"
    for each in (classes, temporary, directory / "zookeeper"):
        shutil.rmtree(each, ignore_errors=True)
    temporary.mkdir(parents=True)
    compiler = ["-cp", java.class_path("compiler"), "org.eclipse.jdt.internal.compiler.batch.Main"]
    options = ["-17", "-proc:none", "-cp", libraries, "-d", classes]
    subprocess.run(["java", *java.JVM_FLAGS, *compiler, *options, _ADAPTER], check=True)
    command = [
        "java",
        *java.JVM_FLAGS,
        "-Xmx2g",
        f"-Djava.io.tmpdir={temporary}",
        "-cp",
        f"{classes}:{_ADAPTER}:{libraries}",
        "Runner",
        tests,
    ]
    with (
        running_zookeeper(directory / "zookeeper") as zookeeper,
        (directory / "jvm.log").open("w") as log,
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True) as jvm,
    ):
        try:
            assert jvm.stdout is not None
            yield Runner(jvm.stdout.readline(), zookeeper, directory)
        finally:
            jvm.kill()
