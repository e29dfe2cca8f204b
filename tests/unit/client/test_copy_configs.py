"""The configs that a topic's copy gets."""

import pytest

from kavka.client.copy.configs import for_cluster
from kavka.client.copy.model import TopicState


@pytest.mark.parametrize(("source", "copy"), [("1048588", "8388608"), ("10485760", "10485760")])
def test_a_copy_of_the_schemas_is_fit_for_the_registry(source: str, copy: str) -> None:
    topic = TopicState(1, 1, {"max.message.bytes": source}, [])
    configs, _ = for_cluster("_schemas", topic, 0, lifts=True)
    assert configs == {
        "cleanup.policy": "compact",
        "max.message.bytes": copy,
        "unclean.leader.election.enable": "false",
    }


def test_a_copy_of_the_schemas_stays_protected() -> None:
    protection = {"encryption.enable": "true", "min.insync.replicas": "2"}
    topic = TopicState(1, 1, protection | {"retention.ms": "604800000"}, [])
    configs, _ = for_cluster("_schemas", topic, 0, lifts=True)
    assert configs.items() >= protection.items()
    assert "retention.ms" not in configs  # the registry's guards would reject it
