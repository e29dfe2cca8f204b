"""Power losses while encryption is toggled and keys are rotated.

``KAVKA_POWER_LOSS_SCHEDULES`` sets the number of schedules. The default is a fifth of the
unencrypted test's.
"""

import os
import random

import pytest

from kavka.config.broker import BrokerConfig
from kavka.protocol.topics import TopicPartition
from tests.encryption import ONE, TWO
from tests.support.logs import topic_config
from tests.support.power_loss_fs import Killed
from tests.unit.storage.power_loss_world import World

SCHEDULES = int(os.environ.get("KAVKA_POWER_LOSS_SCHEDULES", "40"))
SEED = os.environ.get("KAVKA_POWER_LOSS_SEED")
LOCATION = "log.encryption.key.location"


class EncryptedWorld(World):
    """A simulation with encryption. ``kinds`` counts the segments found at startup, by key."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.kinds: dict[bytes, int] = {}
        self.config = BrokerConfig({**self.config.static, LOCATION: ONE})
        for topic in self.configs:
            self.encrypt(topic, self.rng.random() < 0.7)

    def abandon(self) -> None:
        super().abandon()
        # The next process gets a fresh config, without the callbacks of the previous one.
        self.config = BrokerConfig({**self.config.static, LOCATION: self.rng.choice((ONE, TWO))})

    def encrypt(self, topic: str, enable: bool) -> None:
        values = {
            name: getattr(self.configs[topic], name)
            for name in ("segment_bytes", "index_interval_bytes", "flush_messages", "retention_ms")
        }
        self.configs[topic] = topic_config(
            **values, file_delete_delay_ms=0, encryption_enable=enable
        )

    def step(self) -> None:
        if self.rng.random() < 0.85:
            super().step()
            return
        try:
            self.rng.choice((self.turn_on_or_off, self.turn_on_or_off, self.replace_keys))()
        except Killed:
            self.note("killed")
            self.crash()
            self.start()

    def turn_on_or_off(self) -> None:
        tp = self.rng.choice([*self.histories])
        self.encrypt(tp.topic, self.rng.random() < 0.7)
        self.note(f"encrypt {tp.topic}: {self.configs[tp.topic].encryption_enable}")
        self.log(tp).update_config(self.configs[tp.topic])

    def replace_keys(self) -> None:
        self.note("replace keys")
        self.config.set_dynamic_broker({LOCATION: self.rng.choice((ONE, TWO))})
        self.turn()

    def verify(self, tp: TopicPartition) -> None:
        super().verify(tp)
        for segment in self.log(tp).segments:
            if segment.size:
                self.kinds[segment.key_id] = self.kinds.get(segment.key_id, 0) + 1


def play(seed: int) -> EncryptedWorld:
    world = EncryptedWorld(seed)
    try:
        world.play(random.Random(seed).randint(5, 40))
    except BaseException as error:
        if isinstance(error, KeyboardInterrupt):
            raise
        steps = "\n".join(world.steps)
        pytest.fail(f"KAVKA_POWER_LOSS_SEED={seed} after\n{steps}\n{error!r}")
    return world


def test_random_crash_schedules_keep_the_invariants() -> None:
    worlds = [play(seed) for seed in (range(SCHEDULES) if SEED is None else [int(SEED)])]
    if len(worlds) >= 40:  # check that the schedules cover the intended cases
        assert sum(world.power_losses for world in worlds) > len(worlds)
        kinds = [len(world.kinds) for world in worlds]
        assert max(kinds) == 3
        assert sum(kinds) > len(worlds)


def test_the_seed_determines_the_schedule() -> None:
    one, other = play(5), play(5)
    assert one.steps == other.steps
    assert one.fs.calls == other.fs.calls
