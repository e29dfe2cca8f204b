"""The Java libraries that the tests use, and the Maven project that resolves their class paths."""

from collections.abc import Sequence
from pathlib import Path


def _kafka(*artifacts: str) -> list[str]:
    return [f"org.apache.kafka:{each}" for each in artifacts]


# Each entry is GROUP:ARTIFACT:VERSION[:CLASSIFIER].
LIBRARIES = {
    "4.4": _kafka("kafka-tools:4.4.0", "kafka_2.13:4.4.0"),
    "4.3": _kafka("kafka-tools:4.3.1", "kafka_2.13:4.3.1"),
    "streams-4.4": _kafka("kafka-streams:4.4.0"),
    "streams-4.3": _kafka("kafka-streams-examples:4.3.1"),
    "mirror-4.3": _kafka("connect-mirror:4.3.1"),
    "integration-tests-4.3": _kafka(
        "kafka-clients-integration-tests:4.3.1:test",
        "kafka-test-common-runtime:4.3.1",
        "kafka-test-common-internal-api:4.3.1",
        "kafka-test-common-util:4.3.1",
        "kafka-clients:4.3.1",
        "kafka-clients:4.3.1:test",
        "kafka-server:4.3.1:test",
        "kafka-server-common:4.3.1:test",
        "kafka_2.13:4.3.1:test",
    ),
    "3.9": _kafka("kafka_2.13:3.9.1"),  # the last that keeps its metadata in ZooKeeper
    "2.3": _kafka("kafka_2.12:2.3.0", "kafka-tools:2.3.0"),
    "1.1": _kafka("kafka_2.12:1.1.0"),
    "0.11": _kafka("kafka_2.12:0.11.0.3"),
    "0.10": _kafka("kafka_2.11:0.10.2.2"),
    "compiler": ["org.eclipse.jdt:ecj:3.47.0"],  # for our own programs: a JRE has none
}
_COORDINATES = ("groupId", "artifactId", "version", "classifier")


def write_project(directory: Path, names: Sequence[str]) -> None:
    """Write a project with one module for each of these :data:`LIBRARIES`, named after it."""
    for name in names:
        used = "".join(f"<dependency>{_elements(each)}</dependency>" for each in LIBRARIES[name])
        _write_pom(directory / name, f"<dependencies>{used}</dependencies>")
    modules = "".join(f"<module>{name}</module>" for name in names)
    _write_pom(directory, f"<modules>{modules}</modules>")


def _elements(coordinates: str) -> str:
    pairs = zip(_COORDINATES, coordinates.split(":"), strict=False)
    return "".join(f"<{tag}>{value}</{tag}>" for tag, value in pairs)


def _write_pom(directory: Path, content: str) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    identity = _elements(f"kavka.tests:{directory.name}:1")
    (directory / "pom.xml").write_text(
        f"<project><modelVersion>4.0.0</modelVersion>{identity}"
        f"<packaging>pom</packaging>{content}</project>"
    )
