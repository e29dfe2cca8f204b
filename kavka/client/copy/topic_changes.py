"""The requests that create and change a target's topics, each shared by many topics."""

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Final

from kavka.client.admin import topics
from kavka.client.admin.configs import ConfigResource, alter_configs
from kavka.client.connection import ClusterClient
from kavka.client.copy.concurrency import Batcher

_PARTITIONS_PER_REQUEST: Final = 1_000  # well within the controller's limit and its timeout


class TopicChanges:
    """The changes of one cluster. With ``dry_run``, they are only validated."""

    def __init__(self, client: ClusterClient, *, dry_run: bool) -> None:
        self._client = client
        self._dry_run = dry_run
        self.create = Batcher(self._create)
        self.add_partitions = Batcher(self._add_partitions)
        self.alter = Batcher(partial(alter_configs, client, ConfigResource.TOPIC, dry_run=dry_run))

    async def _create(self, new: dict[str, topics.NewTopic]) -> topics.Results:
        results: topics.Results = {}
        for page in _pages({name: each.partitions or 1 for name, each in new.items()}):
            wanted = [new[name] for name in page]
            results |= await topics.create_topics(self._client, wanted, dry_run=self._dry_run)
        return results

    async def _add_partitions(self, counts: dict[str, int]) -> topics.Results:
        results: topics.Results = {}
        for page in _pages(counts):
            results |= await topics.add_partitions(self._client, page, dry_run=self._dry_run)
        return results


def _pages(counts: Mapping[str, int]) -> Iterator[dict[str, int]]:
    """Split topics into requests by their partition counts. A larger topic gets its own."""
    page: dict[str, int] = {}
    for name, count in counts.items():
        if page and sum(page.values()) + count > _PARTITIONS_PER_REQUEST:
            yield page
            page = {}
        page[name] = count
    yield page
