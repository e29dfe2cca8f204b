"""``/products``: the flavours that instances can have."""

import msgspec

from kavka.config.flavours import FLAVOURS
from kavka.management.http.routes import Call, get


class Product(msgspec.Struct):
    """A flavour. Bandwidths are in MB/s, storage is in GB; a broker should have ``vcpus`` and
    ``memory_gb``. The messages a second, of 1 KB, are those that the managed service names for
    reference; synchronous ones are flushed before they are acknowledged, and told by
    ``storage_spec``."""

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
    """What instances can be made of."""

    products: list[Product]


@get("/products")
async def products(call: Call) -> Products:
    """The flavours of instances, with what each may hold."""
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


ROUTES = (products,)
