"""A single test broker, in a thread or a child process."""

import asyncio
import os
import socket
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, suppress
from types import TracebackType
from typing import TYPE_CHECKING, Self

from kavka.runtime import platform
from kavka.runtime.unpatched import shielded
from kavka.testing import patches
from kavka.testing.base import BrokerFixture, fixture_settings, settings_as_text
from kavka.testing.records import Seed
from kavka.testing.security import OAUTHBEARER, PLAINTEXT, USERS, ConnectionInfo, parse_mechanisms

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.broker.embed import EmbeddedBroker
    from kavka.broker.world import World


class Kavka(BrokerFixture):
    """A Kafka-compatible broker for tests, listening on a free port of 127.0.0.1.

    Use it with ``with`` or ``async with``, or call :meth:`start` and :meth:`stop`.

    Args:
        settings: Broker settings, named as in ``server.properties``. Values can be strings,
            numbers, booleans or lists.
        folder: A directory for the broker's data, which a later broker can open again. By default
            the data is kept in memory. Not available on Windows.
        security: ``"PLAINTEXT"``, ``"SSL"``, ``"SASL_PLAINTEXT"`` or ``"SASL_SSL"``. Certificates
            are generated for you; :meth:`client_config` returns the matching client settings.
        users: SASL passwords by user name. The default users are ``alice`` and ``bob``.
        mechanisms: The only SASL mechanisms to accept: one or more of ``"PLAIN"``,
            ``"SCRAM-SHA-256"``, ``"SCRAM-SHA-512"`` and ``"OAUTHBEARER"``, which accepts any token.
            :meth:`client_config` uses the first. By default, ``users`` work only with PLAIN.
        process: Run the broker in a child process instead of a thread. This is automatic
            under gevent, eventlet and pyfakefs.
        seed: Records to write at startup, as for :meth:`seed`.
        also_at: The name by which containers reach this machine, such as
            ``"host.docker.internal"``. This adds a listener on all interfaces, whose address is
            :attr:`also_at`.

    Example::

        with Kavka({"num.partitions": 3}) as k:
            producer = Producer(k.client_config())
            producer.produce("orders", b"one")
            producer.flush()
            assert [record.value for record in k.records("orders")] == [b"one"]
    """

    def __init__(
        self,
        settings: Mapping[str, object] | None = None,
        *,
        folder: str | os.PathLike[str] | None = None,
        security: str = PLAINTEXT,
        users: Mapping[str, str] = USERS,
        mechanisms: str | Iterable[str] = (),
        process: bool = False,
        seed: Mapping[str, Iterable[Seed]] | None = None,
        also_at: str = "",
    ) -> None:
        super().__init__()
        self._settings = settings_as_text(settings)
        self._folder = None if folder is None else os.fspath(folder)
        self._security = security
        self._users = dict(users)
        self._mechanisms = parse_mechanisms(security, mechanisms)
        self._seed = seed
        self._also_at = also_at
        self._use_process = process
        self._cleanup = ExitStack()

    def start(self) -> Self:
        """Start the broker, wait until clients can connect, and return ``self``.

        Raises:
            ConfigError: If a setting is invalid.
            StartupError: If the broker cannot start, for example because its port is in use.
            RuntimeError: Instead of either, with ``process=True``.
        """
        assert self._control is None, "the broker is already running"
        self._pid = os.getpid()
        self._use_process |= patches.library_against_threads() is not None
        try:
            with patches.real_files(), shielded():
                if self._use_process:
                    self._start_process()
                else:
                    self._start_thread()
            if self._seed is not None:
                self.seed(self._seed)
        except BaseException:
            self.stop()
            raise
        return self

    def stop(self) -> None:
        """Stop the broker and discard its in-memory data. Does nothing if it is not running.

        To keep the data and the address, use :meth:`outage` instead.
        """
        self._control = self._access = self._faults = None
        if self._why_out_of_reach() is not None:
            self._cleanup.pop_all()
        with shielded():
            self._cleanup.close()

    def adapt_to_patches(self) -> None:
        """Replace the broker if this process can no longer use it. The new one has a new address.

        That is the case in a forked child, and for a broker in a thread once gevent or eventlet has
        patched the process. The ``kavka`` fixture calls this before each test.
        """
        if self._control is not None and self._why_out_of_reach() is not None:
            self.stop()
            self.start()

    def reset(self) -> None:
        """Return to an empty, healthy state; see :meth:`BrokerFixture.reset`.

        If the test has called :meth:`stop`, the broker is started again at a new address.
        """
        self.adapt_to_patches()
        if self._control is None:
            self.start()
        super().reset()

    def _start_process(self) -> None:
        from kavka.testing.remote import BrokerProcess

        folder = {} if self._folder is None else {"log.dirs": self._folder}
        settings = {**self._settings, **folder}
        process = BrokerProcess(
            settings, self._security, self._users, self._also_at, self._mechanisms
        )
        self._cleanup.callback(process.stop)
        self._control, self._access = process.control, process.access

    def _start_thread(self) -> None:
        from kavka.broker.world import World
        from kavka.testing import environment, security
        from kavka.testing.control import LocalControl
        from kavka.testing.interceptor import Interceptor
        from kavka.testing.registry import FixtureRegistry

        platform.raise_open_file_limit()
        clock = environment.FixtureClock()
        interceptor = Interceptor(clock)
        disk = environment.MemoryDisk() if self._folder is None else environment.FaultyDisk()
        world = World(clock, disk, between=interceptor.wrap, new_event_loop=clock.new_event_loop)
        if self._folder is None:
            world = environment.with_metadata_in_memory(world, self._cleanup)
        if OAUTHBEARER in self._mechanisms:
            from kavka.testing.logins import token_user

            world = world._replace(unchecked_token_user=token_user)
        port = self._settings.get("port", "0")
        settings = {
            **fixture_settings(self._settings),
            **security.broker_settings(
                self._security, self._users, port, self._also_at, self._mechanisms
            ),
            **self._settings,
        }
        directory = environment.MEMORY_DIRECTORY if self._folder is None else self._folder
        broker = _RestartableBroker(settings, directory, world)
        self._cleanup.callback(broker.close)
        broker.start()
        registry = FixtureRegistry(settings, broker.running()[0].cluster_id, self._also_at)
        self._cleanup.callback(registry.close)
        self._control = LocalControl(
            interceptor,
            registry,
            brokers=broker.running,
            disks=lambda: [disk],
            begin_outage=broker.suspend,
            end_outage=broker.start,
        )
        encrypted = self._security.endswith("SSL")
        self._access = ConnectionInfo(
            servers=next(iter(broker.addresses.values())),
            protocol=self._security,
            users=self._users,
            authority=security.certificates(self._also_at).authority if encrypted else None,
            also_at=broker.addresses.get(security.ELSEWHERE),
        )
        if self._mechanisms:
            from kavka.testing.logins import set_up

            self._access = set_up(self._control, self._access, self._mechanisms, self._cleanup)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.stop()

    async def __aenter__(self) -> Self:
        return await asyncio.to_thread(self.start)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await asyncio.to_thread(self.stop)


class _RestartableBroker:
    """An embedded broker that returns to the same ports each time it is started."""

    def __init__(self, settings: dict[str, str], directory: str, world: "World") -> None:
        self.addresses: Mapping[str, str] = {}
        self._settings = settings
        self._directory = directory
        self._world = world
        self._embedded: EmbeddedBroker | None = None
        self._ports: dict[str, int] = {}  # by listener name
        self._reservations = ExitStack()

    def running(self) -> "list[Broker]":
        """Return the broker in a list, or an empty list while it is down."""
        return [] if self._embedded is None else [self._embedded.parts]

    def start(self) -> None:
        """Start the broker unless it is running."""
        from kavka.broker.embed import EmbeddedBroker

        if self._embedded is not None:
            return
        self._reservations.close()
        embedded = EmbeddedBroker(self._settings, data_dir=self._directory, world=self._world)
        self._embedded = embedded.start()
        if not self._ports:
            self.addresses = embedded.addresses
            self._ports = {each.name: each.port for each in embedded.parts.network.bound()}
            # An advertised port of 0 stands for the bound one, so it needs no change.
            self._settings["listeners"] = ",".join(
                str(each._replace(port=self._ports.get(each.name, each.port)))
                for each in embedded.parts.config.listeners
            )

    def suspend(self) -> None:
        """Stop the broker, and keep the system from giving its ports to other programs."""
        if self._embedded is None:
            return
        self.close()
        if platform.LINUX:  # macOS would ignore connections to these sockets, not refuse them
            for port in self._ports.values():
                reservation = self._reservations.enter_context(socket.socket())
                platform.allow_rebind(reservation)
                with suppress(OSError):
                    reservation.bind(("127.0.0.1", port))

    def close(self) -> None:
        """Stop the broker and release its ports."""
        self._reservations.close()
        embedded, self._embedded = self._embedded, None
        if embedded is not None:
            embedded.stop()
