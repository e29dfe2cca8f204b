"""DescribeClientQuotas and AlterClientQuotas with a real store, and applying stored quotas."""

from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from kavka.broker.context import Broker
from kavka.broker.network.admission import Admission, AdmissionLimits
from kavka.broker.quotas.manager import QuotaManager, bandwidths
from kavka.broker.requests.apis import offered_versions
from kavka.config.broker import BrokerConfig
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k19_create_topics import (
    CreatableTopic,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from kavka.protocol.messages.k20_delete_topics import DeleteTopicsRequest, DeleteTopicsResponse
from kavka.protocol.messages.k37_create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
)
from kavka.protocol.messages.k48_describe_client_quotas import (
    ComponentData,
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
)
from kavka.protocol.messages.k49_alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    EntityData,
    EntryData,
    OpData,
)
from kavka.replication import znodes
from kavka.replication.controller.override_store import OverrideStore
from tests.unit.broker.handlers.admin import harness as admin_harness
from tests.unit.broker.handlers.admin.harness import Admin

EXACT, DEFAULT, ANY = range(3)
Named = dict[str, str | None]


def manager_of(broker: Broker, store: OverrideStore) -> QuotaManager:
    manager = QuotaManager(broker.config, broker.clock, broker.node_id, broker.metadata, store)
    manager.publish_to(lambda quotas: setattr(broker, "quotas", quotas))
    return manager


class Quotas(Admin):
    """A broker whose quotas are kept in sync with its store."""

    async def start(self, *others: int) -> None:
        await super().start(*others)
        self.broker.quota_manager = manager_of(self.broker, self.harness.override_store)

    async def alter(
        self, entity: Named, *, validate_only: bool = False, **values: float | None
    ) -> tuple[ErrorCode, str | None]:
        """Set quotas of one entity. A value of None removes the quota."""
        entry = EntryData(
            entity=[
                EntityData(entity_type=kind, entity_name=name) for kind, name in entity.items()
            ],
            ops=[
                OpData(key=key, value=value or 0.0, remove=value is None)
                for key, value in values.items()
            ],
        )
        request = AlterClientQuotasRequest(entries=[entry], validate_only=validate_only)
        (result,) = (await self.call(1, request, AlterClientQuotasResponse)).entries
        assert {each.entity_type: each.entity_name for each in result.entity} == entity
        return ErrorCode(result.error_code), result.error_message

    async def describe(
        self, *components: tuple[str, int, str | None], strict: bool = False
    ) -> list[tuple[Named, dict[str, float]]]:
        response = await self.send_describe(*components, strict=strict)
        assert response.error_code == 0
        assert response.entries is not None
        return [
            (
                {each.entity_type: each.entity_name for each in entry.entity},
                {value.key: value.value for value in entry.values},
            )
            for entry in response.entries
        ]

    async def send_describe(
        self, *components: tuple[str, int, str | None], strict: bool = False
    ) -> DescribeClientQuotasResponse:
        request = DescribeClientQuotasRequest(
            components=[
                ComponentData(entity_type=kind, match_type=how, match=name)
                for kind, how, name in components
            ],
            strict=strict,
        )
        return await self.call(1, request, DescribeClientQuotasResponse)


def run(
    directory: Path,
    scenario: Callable[[Quotas], Coroutine[Any, Any, None]],
    settings: dict[str, str] | None = None,
) -> None:
    quotas = Quotas(directory, settings)
    admin_harness.run(quotas, lambda: scenario(quotas))


ENTITIES: list[tuple[Named, dict[str, float]]] = [
    ({"user": "ann"}, {"producer_byte_rate": 1024.0}),
    ({"user": None}, {"request_percentage": 12.5}),
    ({"client-id": "app"}, {"consumer_byte_rate": 7.0}),
    ({"client-id": None}, {"consumer_byte_rate": 8.0}),
    ({"user": "ann", "client-id": "app"}, {"producer_byte_rate": 1.0, "consumer_byte_rate": 2.0}),
    ({"user": "ann", "client-id": None}, {"controller_mutation_rate": 0.5}),
    ({"user": None, "client-id": "app"}, {"producer_byte_rate": 3.0}),
    ({"ip": "10.0.0.1"}, {"connection_creation_rate": 9.0}),
    ({"ip": None}, {"connection_creation_rate": 99.0}),
]


async def set_all(quotas: Quotas) -> None:
    for entity, values in ENTITIES:
        assert (await quotas.alter(entity, **values))[0] is ErrorCode.NONE


def entities_at(*indexes: int) -> list[tuple[Named, dict[str, float]]]:
    return [ENTITIES[index] for index in indexes]


@pytest.mark.parametrize(
    ("components", "strict", "expected"),
    [
        ((), False, range(9)),
        ((), True, ()),
        ((("user", EXACT, "ann"),), False, (0, 4, 5)),
        ((("user", EXACT, "ann"),), True, (0,)),
        ((("user", DEFAULT, None),), False, (1, 6)),
        ((("user", DEFAULT, None),), True, (1,)),
        ((("user", ANY, None),), False, (0, 1, 4, 5, 6)),
        ((("user", ANY, None),), True, (0, 1)),
        ((("client-id", EXACT, "app"),), False, (2, 4, 6)),
        ((("client-id", EXACT, "app"),), True, (2,)),
        ((("client-id", DEFAULT, None),), False, (3, 5)),
        ((("user", EXACT, "ann"), ("client-id", EXACT, "app")), True, (4,)),
        ((("user", ANY, None), ("client-id", ANY, None)), False, (4, 5, 6)),
        ((("user", EXACT, "ann"), ("client-id", DEFAULT, None)), True, (5,)),
        ((("ip", ANY, None),), True, (7, 8)),
        ((("ip", EXACT, "10.0.0.1"),), False, (7,)),
        ((("ip", DEFAULT, None),), False, (8,)),
        ((("user", EXACT, "bob"),), False, ()),
    ],
)
def test_a_filter_selects_the_matching_entities(
    tmp_path: Path,
    components: tuple[tuple[str, int, str | None], ...],
    strict: bool,
    expected: list[int],
) -> None:
    async def scenario(quotas: Quotas) -> None:
        await set_all(quotas)
        found = await quotas.describe(*components, strict=strict)
        key = lambda each: sorted(map(str, each[0].items()))  # noqa: E731
        assert sorted(found, key=key) == sorted(entities_at(*expected), key=key)

    run(tmp_path, scenario)


@pytest.mark.parametrize(
    ("components", "code"),
    [
        ([("user", EXACT, "a"), ("user", ANY, None)], ErrorCode.INVALID_REQUEST),
        ([("", ANY, None)], ErrorCode.INVALID_REQUEST),
        ([("team", ANY, None)], ErrorCode.UNSUPPORTED_VERSION),
        ([("user", ANY, None), ("ip", ANY, None)], ErrorCode.INVALID_REQUEST),
        ([("user", 3, None)], ErrorCode.INVALID_REQUEST),
        ([("user", EXACT, None)], ErrorCode.INVALID_REQUEST),
        ([("user", DEFAULT, "ann")], ErrorCode.INVALID_REQUEST),
        ([("user", ANY, "ann")], ErrorCode.INVALID_REQUEST),
    ],
)
def test_invalid_filters_are_rejected(
    tmp_path: Path, components: list[tuple[str, int, str | None]], code: ErrorCode
) -> None:
    async def scenario(quotas: Quotas) -> None:
        response = await quotas.send_describe(*components)
        assert (response.error_code, response.entries) == (code, None)
        assert response.error_message

    run(tmp_path, scenario)


def test_znodes_have_kafkas_format(tmp_path: Path) -> None:
    """The format is the one that ``kafka-configs --zookeeper`` reads and writes."""

    async def scenario(quotas: Quotas) -> None:
        store = quotas.harness.store
        entity: Named = {"user": "CN=ann, O=b", "client-id": "a*"}
        assert (await quotas.alter(entity, producer_byte_rate=1e6, request_percentage=50.0))[
            0
        ] is ErrorCode.NONE
        data, _ = await store.get("/config/users/CN%3Dann%2C%20O%3Db/clients/a%2A")
        assert data == (
            b'{"version":1,"config":{"producer_byte_rate":"1000000","request_percentage":"50.0"}}'
        )
        (change,) = await store.children(znodes.CONFIG_CHANGES)
        data, _ = await store.get(f"{znodes.CONFIG_CHANGES}/{change}")
        assert data == (b'{"version":2,"entity_path":"users/CN%3Dann%2C%20O%3Db/clients/a%2A"}')

    run(tmp_path, scenario)


def test_other_configs_of_a_user_are_kept_and_not_described(tmp_path: Path) -> None:
    async def scenario(quotas: Quotas) -> None:
        configs = quotas.harness.override_store
        await configs.alter("users", "ann", {"SCRAM-SHA-256": "salt=…"})
        assert await quotas.describe() == []
        await quotas.alter({"user": "ann"}, producer_byte_rate=5.0)
        assert await quotas.describe() == [({"user": "ann"}, {"producer_byte_rate": 5.0})]
        await quotas.alter({"user": "ann"}, producer_byte_rate=None, consumer_byte_rate=None)
        assert await configs.read("users", "ann") == {"SCRAM-SHA-256": "salt=…"}
        assert await quotas.describe() == []

    run(tmp_path, scenario)


@pytest.mark.parametrize(
    ("entity", "values", "text"),
    [
        ({}, {"producer_byte_rate": 1.0}, "empty client quota entity"),
        ({"team": "x"}, {"producer_byte_rate": 1.0}, "Unhandled client quota entity type: team"),
        ({"user": ""}, {"producer_byte_rate": 1.0}, "Empty user not supported"),
        ({"user": "ann"}, {"planets": 1.0}, "Invalid configuration key planets"),
        ({"user": "ann"}, {"connection_creation_rate": 1.0}, "Invalid configuration key"),
        ({"ip": "10.0.0.1"}, {"producer_byte_rate": 1.0}, "Invalid configuration key"),
        ({"ip": "10.0.0.1", "user": "ann"}, {}, "IP entity should not be used with user"),
        ({"ip": "no address"}, {"connection_creation_rate": 1.0}, "not a valid IP address"),
        ({"user": "ann"}, {"producer_byte_rate": 1.5}, "must be a LONG value"),
        ({"ip": None}, {"connection_creation_rate": 2.0**31}, "must be a INT value"),
        ({"user": "ann"}, {"producer_byte_rate": 1e30}, "must be a LONG value"),
        ({"user": "ann"}, {"producer_byte_rate": 0.0}, "must be greater than 0"),
        ({"user": "ann"}, {"request_percentage": float("nan")}, "must be greater than 0"),
    ],
)
def test_invalid_alterations_are_rejected(
    tmp_path: Path, entity: Named, values: dict[str, float], text: str
) -> None:
    async def scenario(quotas: Quotas) -> None:
        code, message = await quotas.alter(entity, **values)
        assert code is ErrorCode.INVALID_REQUEST
        assert message is not None and text in message
        assert await quotas.describe() == []

    run(tmp_path, scenario)


def test_double_values_are_rounded_to_longs(tmp_path: Path) -> None:
    async def scenario(quotas: Quotas) -> None:
        largest = 2.0**63  # the largest long, as a double
        values = {"producer_byte_rate": 1024.0000001, "consumer_byte_rate": largest}
        assert (await quotas.alter({"user": "ann"}, **values))[0] is ErrorCode.NONE
        assert await quotas.harness.override_store.read("users", "ann") == {
            "producer_byte_rate": "1024",
            "consumer_byte_rate": str(2**63 - 1),
        }

    run(tmp_path, scenario)


def test_entities_fail_independently_and_validate_only_writes_nothing(tmp_path: Path) -> None:
    async def scenario(quotas: Quotas) -> None:
        assert await quotas.alter({"user": "ann"}, validate_only=True, producer_byte_rate=5.0) == (
            ErrorCode.NONE,
            None,
        )
        assert await quotas.describe() == []
        assert quotas.broker.quotas is None
        request = AlterClientQuotasRequest(
            entries=[
                EntryData(
                    entity=[EntityData(entity_type="user", entity_name=name)],
                    ops=[OpData(key=key, value=1.0)],
                )
                for name, key in (
                    ("a", "producer_byte_rate"),
                    ("b", "?"),
                    ("c", "request_percentage"),
                )
            ]
        )
        response = await quotas.call(0, request, AlterClientQuotasResponse)
        assert [each.error_code for each in response.entries] == [0, ErrorCode.INVALID_REQUEST, 0]
        assert len(await quotas.describe()) == 2

    run(tmp_path, scenario)


def test_compatibility_2_3_does_not_offer_the_quota_apis() -> None:
    assert {48, 49} <= offered_versions("latest").keys()
    for release in ("2.3.0", "1.1.0"):
        assert not {48, 49} & offered_versions(release).keys()


# -- applying stored quotas -----------------------------------------------------------------------


def test_the_broker_has_quotas_only_while_a_limit_is_set(tmp_path: Path) -> None:
    async def scenario(quotas: Quotas) -> None:
        broker = quotas.broker
        assert broker.quotas is None
        await quotas.harness.override_store.alter("users", "ann", {"SCRAM-SHA-256": "…"})
        assert broker.quotas is None
        await quotas.alter({"client-id": "app"}, producer_byte_rate=5.0)
        assert broker.quotas is not None
        meter = broker.quotas.produce_quota.meter("User:x", "app", 0.0)
        assert meter is not None and meter.limit == 5
        await quotas.alter({"user": "ann", "client-id": "app"}, producer_byte_rate=6.0)
        meter = broker.quotas.produce_quota.meter("User:ann", "app", 0.0)
        assert meter is not None and meter.limit == 6
        await quotas.alter({"client-id": "app"}, producer_byte_rate=None)
        assert broker.quotas is not None
        await quotas.alter({"user": "ann", "client-id": "app"}, producer_byte_rate=None)
        assert broker.quotas is None

    run(tmp_path, scenario)


def test_stored_quotas_are_loaded_at_startup(tmp_path: Path) -> None:
    async def scenario(quotas: Quotas) -> None:
        harness, broker = quotas.harness, quotas.broker
        await set_all(quotas)
        await harness.override_store.alter("clients", "bad", {"producer_byte_rate": "much"})
        broker.quotas = None
        again = OverrideStore(harness.store, harness.clock)
        manager = manager_of(broker, again)
        admission = Admission(AdmissionLimits(), harness.clock)
        manager.limit_connections(admission)
        await again.start()
        found = broker.quotas
        assert found is not None
        assert len(found.produce_quota.limits) == 3
        assert len(found.fetch_quota.limits) == 3
        assert len(found.request_quota.limits) == len(found.mutation_quota.limits) == 1
        assert admission.rate is not None
        assert sum(admission.rate("10.0.0.1") == 0 for _ in range(200)) == 90
        assert sum(admission.rate("10.0.0.2") == 0 for _ in range(2000)) == 990
        await again.stop()

    run(tmp_path, scenario)


def test_static_defaults_are_for_clients_without_quotas(tmp_path: Path) -> None:
    async def scenario(quotas: Quotas) -> None:
        found = quotas.broker.quotas
        assert found is not None
        meter = found.produce_quota.meter("User:x", "app", 0.0)
        assert meter is not None and meter.limit == 1000
        assert found.fetch_quota.meter("User:x", "app", 0.0) is None
        await quotas.alter({"client-id": "app"}, producer_byte_rate=5.0)
        await quotas.alter({"client-id": "app"}, producer_byte_rate=None)
        assert quotas.broker.quotas is found

    run(tmp_path, scenario, {"quota.producer.default": "1000"})


def test_instance_bandwidth_is_computed_from_the_config() -> None:
    assert bandwidths(BrokerConfig(), 3) == (None, None)
    flavoured = BrokerConfig({"instance.flavour": "300", "public.bandwidth.mbits": "24"})
    assert bandwidths(flavoured, 3) == (100_000_000, 1_000_000)
    assert bandwidths(flavoured, 0) == (300_000_000, 3_000_000)
    own = BrokerConfig({"instance.flavour": "300", "instance.bandwidth.bytes": "5000"})
    assert bandwidths(own, 3) == (5_000, None)


def test_instance_bandwidth_follows_dynamic_configs(tmp_path: Path) -> None:
    async def scenario(quotas: Quotas) -> None:
        broker, configs = quotas.broker, quotas.harness.override_store
        assert broker.quotas is None
        await configs.alter("brokers", "<default>", {"instance.flavour": "100"})
        assert broker.quotas is not None and broker.quotas.instance is not None
        await configs.alter("brokers", "<default>", {})
        assert broker.quotas is None

    run(tmp_path, scenario)


# -- controller mutations -------------------------------------------------------------------------


def test_the_mutation_quota_throttles_partition_changes(tmp_path: Path) -> None:
    async def scenario(quotas: Quotas) -> None:
        await quotas.alter({"client-id": "me"}, controller_mutation_rate=1.0)

        async def create(name: str, version: int, *, only: bool = False) -> tuple[int, int]:
            topic = CreatableTopic(name=name, num_partitions=10, replication_factor=1)
            request = CreateTopicsRequest(topics=[topic], timeout_ms=5_000, validate_only=only)
            response = await quotas.call(version, request, CreateTopicsResponse)
            return response.topics[0].error_code, response.throttle_time_ms

        assert await create("a", 7, only=True) == (0, 0)
        assert await create("a", 7) == (0, 0)
        assert await create("b", 7) == (0, 0)  # the bucket has 1 of 11 left, so the debt is 9
        assert await create("c", 7) == (ErrorCode.THROTTLING_QUOTA_EXCEEDED, 9_000)
        assert await create("c", 7, only=True) == (0, 0)
        assert await create("c", 5) == (0, 19_000)
        grow = CreatePartitionsRequest(
            topics=[CreatePartitionsTopic(name="a", count=12, assignments=None)], timeout_ms=5_000
        )
        response = await quotas.call(3, grow, CreatePartitionsResponse)
        assert response.results[0].error_code == ErrorCode.THROTTLING_QUOTA_EXCEEDED
        assert response.throttle_time_ms == 19_000
        response = await quotas.call(2, grow, CreatePartitionsResponse)
        assert (response.results[0].error_code, response.throttle_time_ms) == (0, 21_000)
        delete = DeleteTopicsRequest(topic_names=["a", "nobody"], timeout_ms=5_000)
        deleted = await quotas.call(5, delete, DeleteTopicsResponse)
        assert [each.error_code for each in deleted.responses] == [
            ErrorCode.THROTTLING_QUOTA_EXCEEDED,
            ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ]
        quotas.harness.clock.advance(21)
        deleted = await quotas.call(5, delete, DeleteTopicsResponse)
        assert deleted.responses[0].error_code == 0

    run(tmp_path, scenario)


def test_a_quota_key_given_twice_changes_nothing(tmp_path: Path) -> None:
    async def scenario(quotas: Quotas) -> None:
        entry = EntryData(
            entity=[EntityData(entity_type="user", entity_name="ann")],
            ops=[OpData(key="producer_byte_rate", value=value) for value in (1.0, 2.0)],
        )
        request = AlterClientQuotasRequest(entries=[entry])
        (result,) = (await quotas.call(1, request, AlterClientQuotasResponse)).entries
        assert result.error_code == ErrorCode.INVALID_REQUEST
        assert await quotas.describe() == []

    run(tmp_path, scenario)
