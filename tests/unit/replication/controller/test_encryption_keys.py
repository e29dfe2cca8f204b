"""Encrypted topics require an encryption key on every broker."""

from pathlib import Path

from kavka.protocol.errors import ErrorCode
from kavka.replication import znodes
from kavka.replication.controller.operations import CreatedTopic, NewTopic
from tests.unit.replication.harness import NODE, TIMEOUT_MS, Harness, registration, run


def test_an_encrypted_topic_is_rejected_while_brokers_lack_a_key(tmp_path: Path) -> None:
    harness = Harness(tmp_path)

    async def get_key(broker: int) -> None:
        body = znodes.encode_registration(registration(broker)._replace(encrypts=True), 0)
        await harness.store.set(znodes.broker_path(broker), body)

    async def create() -> list[CreatedTopic]:
        topics = [
            NewTopic("secret", 1, 1, configs={"encryption.enable": "True"}),
            NewTopic("plain", 1, 1, configs={"encryption.enable": "false"}),
        ]
        return await harness.controller.create_topics(topics, timeout_ms=TIMEOUT_MS)

    async def scenario() -> None:
        await get_key(NODE)
        secret, plain = await create()
        assert plain.error is None
        assert secret.error is not None
        assert secret.error.code == ErrorCode.INVALID_CONFIG
        assert str(secret.error).endswith("set log.encryption.key.location at broker 2, 3")
        assert "secret" not in harness.metadata.topics
        await get_key(2)
        await get_key(3)
        assert (await create())[0].error is None

    run(harness, scenario, 2, 3)
