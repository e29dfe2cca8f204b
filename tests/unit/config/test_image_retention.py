"""A container deletes no records sooner than a file says that it does not read."""

import re

import pytest

from kavka.config.option import ConfigError
from tests.support.image import Container

OF_KAFKA = {"KAFKA_LISTENERS": "PLAINTEXT://:9092"}  # which selects Kafka's 168 hours


@pytest.fixture
def container(tmp_path, monkeypatch):
    return Container(tmp_path, monkeypatch)


@pytest.mark.parametrize(
    ("text", "variables"),
    [
        ("log.retention.hours=100", {}),
        ("log.retention.hours=169", OF_KAFKA),
        ("log.retention.hours=-1", OF_KAFKA),
        ("log.retention.minutes=20000", OF_KAFKA),
        ("log.retention.ms=-1\nlog.retention.hours=168", OF_KAFKA),
        ("log.cleanup.policy=compact", {"KAFKA_LOG_RETENTION_HOURS": "1"}),
    ],
)
def test_a_file_that_would_keep_more_records_stops_the_start(container, text, variables):
    place = f"{text.partition('=')[0]} ({container.unread}, line 1)"
    with pytest.raises(ConfigError, match=re.escape(place)):
        container.start(text, file=container.unread, **variables)
    container.unread.rename(container.shared)  # as the error advises
    container.start(**variables)


@pytest.mark.parametrize(
    ("chosen", "unread"),
    [
        ("log.retention.hours=24", "log.retention.hours=720"),
        ("log.cleanup.policy=delete", "log.cleanup.policy=compact"),
    ],
)
def test_the_file_that_the_command_names_chooses_like_an_argument(container, chosen, unread):
    (named := container.root / "named.properties").write_text("num.partitions=5")
    with pytest.raises(ConfigError, match="choose another value with a variable"):
        container.start(unread, config=named)
    named.write_text(chosen)
    container.start(unread, config=named)
    assert f"{container.base} is NOT read" in container.log


def test_a_sample_that_is_read_does_not_excuse_the_edited_file(container):
    container.base.write_text("log.retention.hours=168")
    with pytest.raises(ConfigError, match=re.escape(f"Put the settings into {container.base}")):
        container.start("log.retention.hours=720", file=container.unread)


@pytest.mark.parametrize(
    ("text", "variables"),
    [
        ("log.retention.hours=168", {}),
        ("log.retention.hours=72\nlog.cleanup.policy=compact,delete", {}),
        ("log.retention.hours=100", OF_KAFKA),
        ("log.retention.ms=1000\nlog.retention.hours=720", {}),
        ("log.retention.hours={{ hours }}", {}),
        ("log.retention.hours=720", {"KAFKA_LOG_RETENTION_MS": "1000"}),
        ("log.retention.ms=-1", {"KAVKA_CFG_LOG_RETENTION_HOURS": "1"}),
        ("log.retention.ms=-1", {"KAFKA_LOG_CLEANUP_POLICY": "compact"}),
        ("log.cleanup.policy=compact", {"KAFKA_LOG_CLEANUP_POLICY": "delete"}),
    ],
)
def test_a_file_whose_records_stay_or_that_a_variable_overrides_only_warns(
    container, text, variables
):
    container.start(text, file=container.unread, **variables)
    assert f"{container.unread} is NOT read" in container.log
