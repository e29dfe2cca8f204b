"""All clients on one topic, and the verdict on each.

A client may report errors while the brokers are in trouble. Once they are healthy, it must work
again without a restart, every acknowledged record must be stored once, and every consumer must get
it. A client is restarted only after it has been reported.
"""

import contextlib
import itertools
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import confluent_kafka
from confluent_kafka.admin import AdminClient

from tests.rehearsal.open_clients.client import (
    PARTITIONS,
    Admin,
    Client,
    Consumer,
    Producer,
    TransactionalProducer,
)
from tests.rehearsal.open_clients.driver import TOPIC, librdkafka_settings
from tests.rehearsal.site import PATIENCE

LIBRARIES = ("java", "librdkafka", "kafka-python", "aiokafka")
_WITH_NEW_GROUPS = ("java", "librdkafka")
SHARE_GROUPS = [f"{library}-share" for library in _WITH_NEW_GROUPS]
_RECOVERY_SECONDS = 75  # longer than a session, a record's lock and a transaction can last
_START_SECONDS = 2 * PATIENCE  # twenty processes start slowly on a busy machine
_CLOSE_SECONDS = 60
_ERRORS_MAX = 30  # from healthy brokers, after which waiting is useless
_ROUNDS = 2  # the first may have begun before the brokers were healthy


def _comes_true(condition: Callable[[], object], seconds: float = _RECOVERY_SECONDS) -> bool:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.2)
    return True


class Fleet:
    """Every kind of client that each library has.

    ``connection`` returns the driver's arguments for a new client. ``report`` gets each finding,
    as the client's name, one of ``fails``, ``hangs``, ``stays broken``, ``skips``, ``loses`` and
    ``duplicates``, and details.
    """

    def __init__(
        self, directory: Path, connection: Callable[[], list[str]], report: Callable[[str], None]
    ) -> None:
        self._connection = connection
        self._report = report
        self.producers = [Producer(each, "idempotent", directory) for each in LIBRARIES]
        self.producers += [
            TransactionalProducer(each, "transactional", directory) for each in LIBRARIES
        ]
        self.consumers = [Consumer(each, "classic", directory) for each in LIBRARIES]
        for library, role in itertools.product(_WITH_NEW_GROUPS, ("consumer", "share")):
            self.consumers.append(Consumer(library, role, directory))
        self._admins = [Admin(each, "admin", directory) for each in LIBRARIES]
        self._all = [*self.producers, *self.consumers, *self._admins]
        self._written_off: set[str] = set()
        self._numbers = itertools.count()
        self._is_starting = False

    def start(self) -> None:
        """Start the clients that are not running, and let the producers write."""
        for each in self._all:
            each.resume()
            if each.process is None:
                self._is_starting = True
                each.launch(self._connection())

    def stop(self) -> None:
        self._stop(self._all)

    def _stop(self, clients: Sequence[Client]) -> None:
        for each in clients:
            each.begin_stop()
        deadline = time.monotonic() + _CLOSE_SECONDS
        for each in clients:
            each.stop(deadline)

    def acknowledged(self) -> set[str]:
        return set().union(*(each.acknowledged for each in self.producers)) - self._written_off

    def write_off(self, values: set[str]) -> None:
        """Stop expecting records that a failure has destroyed."""
        self._written_off |= values

    @contextlib.contextmanager
    def consumers_frozen(self) -> Iterator[None]:
        """Freeze the consumers, as if their reconnect backoff let the producers return first."""
        for each in self.consumers:
            each.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            for each in self.consumers:
                each.process.send_signal(signal.SIGCONT)

    # -- verdicts, for which the brokers must be healthy ----------------------------------------

    def require_work(self) -> None:
        """Wait until all producers and consumers have worked since :meth:`start`."""
        self._require_successes(self.producers, _ROUNDS)
        self._require_successes(self.consumers, _ROUNDS)
        self._is_starting = False

    def _require_successes(self, clients: Sequence[Client], count: int) -> None:
        def behind() -> list[Client]:
            return [each for each in clients if each.successes < count]

        seconds = _START_SECONDS if self._is_starting else _RECOVERY_SECONDS
        _comes_true(lambda: all(len(each.errors) > _ERRORS_MAX for each in behind()), seconds)
        broken = behind()
        for each in broken:
            cause = "it dropped a request" if each.has_dropped_request else "no error"
            verdict = f"fails: {each.errors[-1][:300]}" if each.errors else f"hangs: {cause}"
            self._report(f"{each.name} {verdict}")
        self._stop(broken)
        for each in broken:
            each.launch(self._connection())
        _comes_true(lambda: not behind(), _START_SECONDS)
        for each in behind():
            self._report(f"{each.name} stays broken: after a restart, errors {each.errors[-1:]}")

    def pause(self) -> None:
        for each in self.producers:
            each.pause()
        is_quiet = _comes_true(lambda: all(each.is_idle for each in self.producers))
        assert is_quiet, "a producer does not finish its round"

    def check(self) -> None:
        """Judge the stored records, the consumers and the admin clients, after :meth:`pause`."""
        self._check_stored()
        self._check_received()
        self._check_admins()

    def _check_stored(self) -> None:
        expected = self.acknowledged()
        _comes_true(lambda: expected <= set(self._read_topic()))  # markers follow a commit
        stored = Counter(self._read_topic())
        repeated = {value for value in stored if stored[value] > 1} - self._written_off
        for verdict, values in (("loses", expected - stored.keys()), ("duplicates", repeated)):
            for name, count in Counter(each.partition("/")[0] for each in values).items():
                self._report(f"{name} {verdict}: {count} records")
            self.write_off(values)

    def _check_received(self) -> None:
        expected = self.acknowledged()
        _comes_true(lambda: all(expected <= each.received for each in self.consumers))
        for each in self.consumers:
            if missing := expected - each.received:
                self._report(f"{each.name} skips: {len(missing)} records, errors {each.errors[:1]}")
                each.received |= missing

    def _check_admins(self) -> None:
        number = next(self._numbers)
        topics = {each: f"{each.name}-{number}" for each in self._admins}
        witness = AdminClient(self._settings())

        def existing() -> dict[Admin, str]:
            listed = witness.list_topics(timeout=PATIENCE).topics
            return {admin: name for admin, name in topics.items() if name in listed}

        self._command_admins("create", topics)
        _comes_true(lambda: existing() == topics)
        created = existing()
        for each in topics.keys() - created.keys():
            self._report(f"{each.name} loses: a creation, without an error")
        self._command_admins("delete", created)
        _comes_true(lambda: not existing())
        for each in existing():
            self._report(f"{each.name} loses: a deletion, without an error")

    def _command_admins(self, verb: str, topics: dict[Admin, str]) -> None:
        for each, name in topics.items():
            each.resume()
            each.command = (verb, name)
        self._require_successes(list(topics), 1)

    def _settings(self) -> dict[str, object]:
        return librdkafka_settings(*self._connection()) | {"log_level": 0}

    def _read_topic(self) -> Iterator[str]:
        own = {"group.id": "check", "enable.auto.commit": False, "enable.partition.eof": True}
        left = set(range(PARTITIONS))
        start = confluent_kafka.OFFSET_BEGINNING
        with contextlib.closing(confluent_kafka.Consumer(self._settings() | own)) as reader:
            reader.assign([confluent_kafka.TopicPartition(TOPIC, each, start) for each in left])
            while left:
                message = reader.poll(PATIENCE)
                assert message is not None, f"the partitions {left} cannot be read"
                if error := message.error():
                    assert error.code() == confluent_kafka.KafkaError._PARTITION_EOF, error
                    left.discard(message.partition())
                else:
                    yield message.value().decode()
