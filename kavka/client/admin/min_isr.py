"""The topics' ``min.insync.replicas``, in the form that ``effective_min_isr`` takes."""

from collections.abc import Iterable

from kavka.client.admin.configs import ConfigResource, Setting, describe_configs
from kavka.client.connection import ClusterClient
from kavka.config.min_isr import MIN_ISR
from kavka.protocol.errors import KafkaError


def configured_min_isr(setting: Setting) -> int | None:
    """Return a described ``min.insync.replicas``, or None if it follows the number of replicas.

    Kafka's default is 1. A higher one is Kavka's, for the topic's partition with the most replicas.
    """
    value = int(setting.value or 1)
    return None if setting.source == "DEFAULT_CONFIG" and value > 1 else value


async def configured_min_isrs(
    cluster: ClusterClient, topics: Iterable[str]
) -> dict[str, int | None]:
    """Return :func:`configured_min_isr` for those topics whose configs the user may read."""
    described = await describe_configs(cluster, ConfigResource.TOPIC, topics, only=[MIN_ISR])
    return {
        topic: configured_min_isr(each)
        for topic, settings in described.items()
        if not isinstance(settings, KafkaError)
        for each in settings
        if each.name == MIN_ISR
    }
