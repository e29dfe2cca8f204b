"""Commands take few round trips and bytes, however many items they handle."""

import asyncio

from kavka.client.admin.topics import metadata
from tests.support.admin import run_admin
from tests.support.round_trips import count_round_trips


def test_only_sequential_requests_count_as_round_trips(broker):
    async def three_requests(cluster):
        for _ in range(3):
            await metadata(cluster, [])
            await asyncio.to_thread(int)

    async def fifty_at_once(cluster):
        await asyncio.gather(*(three_requests(cluster) for _ in range(50)))

    with count_round_trips() as traffic:
        run_admin(broker, fifty_at_once)
    assert traffic.requests == {"ApiVersions": 1, "Metadata": 150}
    assert traffic.round_trips == 5  # with connecting and ApiVersions
