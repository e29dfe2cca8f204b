"""``/products``: the available instance flavours (sizes)."""

import msgspec

from kavka.config.flavours import FLAVOURS
from kavka.management.http.routes import Call, get


class Product(msgspec.Struct):
    """An instance size (flavour) and its limits.

    Bandwidth is in MB/s and storage in GB. ``vcpus`` and ``memory_gb`` are the recommended
    resources per broker.

    The message rates are guidelines for 1 KB messages. They come from the managed Kafka service
    that Kavka's instances are modelled on. ``synchronous_messages_per_second`` applies when
    messages are flushed before they are acknowledged, and has one rate for each disk class
    (``storage_spec``).
    """

    flavour: str
    brokers: int
    bandwidth: int
    recommended_bandwidth: int
    vcpus: int
    memory_gb: int
    partitions: int
    connections: int
    recommended_groups: int
    storage_min: int
    storage_max: int
    messages_per_second: int
    synchronous_messages_per_second: dict[str, int]


class Products(msgspec.Struct):
    """Available instance flavours."""

    products: list[Product]


@get("/products")
async def products(call: Call) -> Products:
    """List the instance flavours and their limits."""
    return Products(
        [
            Product(
                flavour=each.name,
                brokers=each.brokers,
                bandwidth=each.bandwidth,
                recommended_bandwidth=each.business_flow,
                vcpus=each.vcpus,
                memory_gb=each.memory_gb,
                partitions=each.partitions,
                connections=each.connections,
                recommended_groups=each.groups,
                storage_min=each.storage_gb.start,
                storage_max=each.storage_gb.stop - 1,
                messages_per_second=each.messages_per_second,
                synchronous_messages_per_second=dict(each.synchronous_messages_per_second),
            )
            for each in FLAVOURS.values()
        ]
    )
