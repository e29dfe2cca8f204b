"""Sensitive dynamic configs are stored encrypted and never shown."""

import asyncio
from typing import Any

import pytest

from kavka.broker.broker_overrides import BrokerOverrides
from kavka.broker.config_admin import ConfigAdmin
from kavka.broker.config_changes import AlterConfigOp, ConfigChange, ConfigResourceType
from kavka.broker.config_describer import ConfigDescriber
from kavka.config.broker import BrokerConfig
from kavka.protocol.errors import ErrorCode, KafkaError

NAME = "listener.name.sasl.plain.sasl.jaas.config"
JAAS = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_a="s3cret";'
SECRET = {"password.encoder.secret": "the encoder's", "password.encoder.iterations": "1024"}


class Store:
    """The stored configs of one broker."""

    def __init__(self, stored: dict[str, str] | None = None) -> None:
        self.stored = stored or {}
        self.subscribers: list[Any] = []

    def subscribe(self, kind: str, subscriber: Any) -> None:
        self.subscribers.append(subscriber)

    def load(self) -> None:
        for subscriber in self.subscribers:
            subscriber("7", self.stored)

    async def read(self, kind: str, name: str) -> dict[str, str]:
        return dict(self.stored)

    async def read_versioned(self, kind: str, name: str) -> tuple[dict[str, str], int]:
        return await self.read(kind, name), 0

    async def alter(
        self, kind: str, name: str, overrides: dict[str, str], version=-1, topic_id=None
    ) -> None:
        self.stored = dict(overrides)
        self.load()


class Broker:
    def __init__(self, settings: dict[str, str], store: Store) -> None:
        self.config = BrokerConfig(settings)
        self.overrides = BrokerOverrides(self.config, 7, store)
        self.describer = ConfigDescriber(self.config, 7, None, store)
        self.config_admin = ConfigAdmin(self.config, 7, None, store)  # type: ignore[arg-type]
        store.load()

    def alter(self, **options: Any) -> None:
        overrides = {NAME: JAAS, "log.retention.ms": "5"}
        options = {"validate_only": False, **options}
        asyncio.run(self.config_admin.replace(ConfigResourceType.BROKER, "7", overrides, **options))

    def change(self, *changes: ConfigChange) -> None:
        options: Any = {"validate_only": False}
        asyncio.run(self.config_admin.change(ConfigResourceType.BROKER, "7", changes, **options))

    @property
    def effective_value(self) -> object:
        return self.config.listener_value("sasl", "sasl.jaas.config", "PLAIN")


def test_a_secret_takes_effect_and_is_stored_encrypted(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(0)
    store = Store()
    broker = Broker(SECRET, store)
    broker.alter()
    assert broker.effective_value == JAAS
    assert "s3cret" not in store.stored[NAME]
    assert store.stored["log.retention.ms"] == "5"
    assert Broker(SECRET, store).effective_value == JAAS
    (entry,) = (e for e in broker.describer.describe_broker("7") if e.name == NAME)
    assert (entry.value, entry.sensitive) == (None, True)
    assert all(synonym.value is None for synonym in entry.synonyms)
    assert "s3cret" not in caplog.text and "encoder's" not in caplog.text


def test_changing_something_else_keeps_the_secret() -> None:
    store = Store()
    broker = Broker(SECRET, store)
    broker.alter()
    broker.change(ConfigChange("log.retention.ms", AlterConfigOp.SET, "6"))
    assert broker.effective_value == JAAS
    assert Broker(SECRET, store).effective_value == JAAS
    broker.change(ConfigChange(NAME, AlterConfigOp.DELETE, None))
    assert broker.effective_value is None


def test_a_secret_is_rejected_without_an_encoder_secret() -> None:
    store = Store()
    broker = Broker({}, store)
    with pytest.raises(KafkaError, match=r"password\.encoder\.secret") as error:
        broker.alter()
    assert error.value.code is ErrorCode.INVALID_REQUEST
    assert "s3cret" not in str(error.value)
    assert store.stored == {}


def test_validate_only_writes_nothing() -> None:
    store = Store()
    Broker(SECRET, store).alter(validate_only=True)
    assert store.stored == {}


def test_an_undecryptable_secret_is_ignored(caplog: pytest.LogCaptureFixture) -> None:
    store = Store()
    Broker(SECRET, store).alter()
    for settings in ({}, {"password.encoder.secret": "another"}):
        broker = Broker(settings, store)
        assert broker.effective_value is None
        assert broker.config.retention_ms == 5
    assert "Ignored a stored secret" in caplog.text


def test_secrets_are_reencrypted_when_the_encoder_secret_changes() -> None:
    store = Store()
    Broker(SECRET, store).alter()
    before = store.stored[NAME]
    new = {"password.encoder.secret": "new", "password.encoder.old.secret": "the encoder's"}
    broker = Broker(new, store)
    assert broker.effective_value == JAAS
    asyncio.run(broker.overrides.renew_secrets())
    assert store.stored[NAME] != before
    assert Broker({"password.encoder.secret": "new"}, store).effective_value == JAAS
    renewed = store.stored[NAME]
    asyncio.run(Broker(new, store).overrides.renew_secrets())
    assert store.stored[NAME] == renewed, "a second start must not re-encrypt"
