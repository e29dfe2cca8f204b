"""The log of an instance's ZooKeeper, with Debian's package and with Apache's releases."""

import asyncio
import re
import subprocess
from pathlib import Path

import pytest

from kavka.management.instances import files, zookeeper
from kavka.management.instances.process_supervisor import ProcessSupervisor
from tests.support.broker_process import free_port
from tests.support.prerequisites import require_programs
from tests.support.zookeeper import needs_zookeeper

pytestmark = pytest.mark.cluster

LOGGERS = {
    "3.6.4": "org.slf4j:slf4j-reload4j:1.7.35",
    "3.9.3": "ch.qos.logback:logback-classic:1.2.13",
}
SERVER_LIBRARIES = (
    "io.dropwizard.metrics:metrics-core:4.1.12.1",
    "org.xerial.snappy:snappy-java:1.1.10.5",
)


def fetch_release(home: Path, version: str) -> None:
    """Fill ``lib`` with the jars that a release's server needs."""
    require_programs("mvn")
    ids = "<groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version>"
    jars = (f"org.apache.zookeeper:zookeeper:{version}", LOGGERS[version], *SERVER_LIBRARIES)
    needs = "".join(f"<dependency>{ids.format(*jar.split(':'))}</dependency>" for jar in jars)
    (home / "pom.xml").write_text(
        f"<project><modelVersion>4.0.0</modelVersion>{ids.format('kavka', 'release', 1)}"
        f"<dependencies>{needs}</dependencies></project>"
    )
    command = ["mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=lib"]
    subprocess.run(command, cwd=home, check=True, timeout=600)


@needs_zookeeper
@pytest.mark.parametrize(
    "release",
    [None, *(pytest.param(each, marks=pytest.mark.long) for each in LOGGERS)],
)
def test_events_go_to_the_rotated_log(tmp_path, monkeypatch, release):
    if release:
        fetch_release(tmp_path, release)
        monkeypatch.setenv("ZOOKEEPER_HOME", str(tmp_path))
    folder = tmp_path / "my instances"
    folder.mkdir()
    port = free_port()

    async def run() -> None:
        supervisor = ProcessSupervisor(folder, lambda: None)
        try:
            await supervisor.start(files.zookeeper_program(folder, port))
            assert zookeeper.responds(port)
        finally:
            await supervisor.stop([files.ZOOKEEPER])

    asyncio.run(run())
    assert (folder / "zookeeper.out").read_text() == ""
    log = (folder / "zookeeper.log").read_text()
    assert re.search(rf"^\d{{4}}-.* INFO .*binding to port .*:{port}$", log, re.MULTILINE)
    assert " DEBUG " not in log
    assert "Processing ruok" not in log
