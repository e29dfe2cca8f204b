"""The console's HTTP server, with connection limits, IP rules and slow-client timeouts.

uvicorn handles HTTP on each connection, but this module accepts the connections, so that limits
apply before the first byte is read. A few slow clients must not be able to lock operators out.
"""

import asyncio
import logging
import os
import socket
import ssl
import sys
import time
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from starlette.responses import Response
from uvicorn.config import Config

from kavka.config.limits import (
    CONSOLE_BODY_SECONDS_MAX,
    CONSOLE_CONNECTIONS_MAX,
    CONSOLE_HEAD_SECONDS_MAX,
    CONSOLE_STALL_SECONDS_MAX,
    TLS_HANDSHAKE_SECONDS_MAX,
)
from kavka.config.listeners import MANAGEMENT
from kavka.config.volumes import main_directory
from kavka.management.http.libraries import (
    H11Protocol,
    ServerState,
    check_uvicorn,
    warn_of_vulnerabilities,
)
from kavka.management.http.plaintext import ask_for_https, is_plain_http
from kavka.management.startup import LocalBroker, StartupParams, wait_for_broker
from kavka.runtime import platform
from kavka.runtime.log_output import flush_log
from kavka.runtime.logged_errors import publish_problems
from kavka.runtime.loggers import get_logger
from kavka.runtime.standing_problems import Kind, StandingProblems
from kavka.runtime.supervision import start_restarting

if TYPE_CHECKING:
    from concurrent.futures import Future

    from starlette.types import ASGIApp, Message, Receive, Scope, Send

    from kavka.config.broker import BrokerConfig
    from kavka.config.source_rules import SourceRules
    from kavka.management.http.state import AppState
    from kavka.security.tls.live_context import LiveContext

log = get_logger("kavka.management")

_NICE: Final = 5  # the broker has priority when CPU is scarce
_SWEEP_SECONDS: Final = 2.0
_RETRY_ACCEPT_SECONDS: Final = 0.5
_SHUTDOWN_SECONDS_MAX: Final = 15.0  # graceful shutdown: wait for pending responses
_STREAMS_SECONDS_MAX: Final = 3.0  # graceful shutdown: wait for streaming responses
_NEXT_REQUEST_SECONDS: Final = 0.5
_EVICT_IDLE_SECONDS: Final = 2.0  # a connection that was used since may have a request on its way
_KEEP_ALIVE_SHARE: Final = 0.75  # of the connections; further clients take turns on the rest
_ITERATIONS_PER_HANDSHAKE: Final = 8  # of the event loop; a request needs dozens
_WINDOWS_SOCKETS_MAX: Final = 512  # with more, select() fails and ends the event loop
_POLL_SECONDS: Final = 0.05
_V4_IN_V6: Final = "::ffff:"
_CHUNK_BYTES: Final = 64 * 1024


def _in_chunks(application: "ASGIApp") -> "ASGIApp":
    """Wrap ``application`` to send a large body in chunks, each of which waits for the client.

    uvicorn would buffer the whole body, and treat the connection as idle while the client reads.
    """

    async def serve_request(scope: "Scope", receive: "Receive", send: "Send") -> None:
        await application(scope, receive, partial(_send_in_chunks, send))

    return serve_request


def _with_address(application: "ASGIApp") -> "ASGIApp":
    """Wrap ``application`` to skip requests whose connection has no address.

    That happens if the client resets the connection at once, so nobody reads the response.
    """

    async def serve_request(scope: "Scope", receive: "Receive", send: "Send") -> None:
        if scope["client"] is None:
            await Response(None, 400, {"connection": "close"})(scope, receive, send)
        else:
            await application(scope, receive, send)

    return serve_request


async def _send_in_chunks(send: "Send", message: "Message") -> None:
    body = message.get("body", b"")
    if len(body) <= _CHUNK_BYTES:
        await send(message)
        return
    for start in range(0, len(body), _CHUNK_BYTES):
        await send({**message, "body": body[start : start + _CHUNK_BYTES], "more_body": True})
    await send({**message, "body": b""})


class HttpConnection(H11Protocol):
    """HTTP connection that tracks its progress, so that slow clients can be disconnected."""

    def __init__(self, config: Config, state: ServerState, on_end: "asyncio.Future[None]") -> None:
        # All requests of this connection share the dict, as ``request.state.connection``.
        super().__init__(config, state, {"connection": {}}, on_end.get_loop())
        # In a fixture, uvicorn may have got these from a test's mock of logging.getLogger.
        self.logger, self.access_log = logging.getLogger("uvicorn.error"), False
        self._on_end = on_end
        self.idle_since = self.loop.time()  # when it began waiting for the next request
        self._request_started = 0.0  # when the current request started
        self._unread = 0  # size of the write buffer at the last check
        self._stalled_since = 0.0

    @property
    def idle(self) -> bool:
        """Whether the connection has no request in progress."""
        return self.cycle is None or self.cycle.response_complete

    def expects_request(self, since: float) -> bool:
        """Return whether the client is likely to send another request in a moment.

        That is assumed if the connection is open and became idle after the time ``since``.
        """
        return self.idle and self.idle_since > since and not self.transport.is_closing()

    def is_unused(self, since: float) -> bool:
        """Return whether the connection has been kept alive without traffic since that time."""
        is_kept_alive = self.idle and self.cycle is not None
        is_sending = self.transport.get_write_buffer_size() > 0
        return is_kept_alive and not is_sending and self.idle_since <= since

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        transport.set_write_buffer_limits(_CHUNK_BYTES)  # with TLS, the default is much higher
        super().connection_made(transport)

    def data_received(self, data: bytes) -> None:
        was_idle = self.idle
        super().data_received(data)
        if was_idle and not self.idle:
            self._request_started = self.loop.time()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        if not self._on_end.done():
            self._on_end.set_result(None)

    def _unsupported_upgrade_warning(self) -> None:
        """Ignore an offer to upgrade, as HTTP allows. Java's client offers h2c by default."""

    def resume_writing(self) -> None:
        self._stalled_since = self.loop.time()  # the buffer may refill to the same size
        super().resume_writing()

    def on_response_complete(self) -> None:
        self.idle_since = self.loop.time()
        super().on_response_complete()

    def is_slow(self, now: float) -> bool:
        """Return whether the client has timed out sending a request or reading a response."""
        buffered = self.transport.get_write_buffer_size()
        if not buffered or buffered != self._unread:
            self._unread, self._stalled_since = buffered, now
        elif now - self._stalled_since > CONSOLE_STALL_SECONDS_MAX:
            return True
        if self.idle:
            if buffered:
                self.idle_since = now  # the client is still reading
            return now - self.idle_since > CONSOLE_HEAD_SECONDS_MAX
        return self.cycle.more_body and now - self._request_started > CONSOLE_BODY_SECONDS_MAX


class Server:
    """Listener that accepts connections and serves one ASGI application."""

    def __init__(
        self,
        application: Any,
        tls: "LiveContext | None",
        sources: "SourceRules | None",
        connections_max: int | None = None,
    ) -> None:
        """Create the server. ``sources`` restricts client addresses; None allows all.

        ``connections_max`` defaults to the console's limit.
        """
        config = Config(
            _with_address(_in_chunks(application)),
            lifespan="off",
            interface="asgi3",
            ws="none",
            log_config=None,
            access_log=False,
            server_header=False,
            date_header=False,
            proxy_headers=False,
            timeout_keep_alive=int(CONSOLE_HEAD_SECONDS_MAX),
        )
        check_uvicorn(config)
        self._loop = asyncio.get_running_loop()
        self._state = ServerState()
        self._connect = partial(HttpConnection, config, self._state)
        self._tls = tls
        self._sources = sources
        self._connections_max = connections_max or CONSOLE_CONNECTIONS_MAX
        files = _WINDOWS_SOCKETS_MAX if platform.WINDOWS else platform.open_file_limit()
        if files is not None:
            self._connections_max = min(self._connections_max, files // 2)
        self.connections = 0
        """Number of open connections, including those still in the TLS handshake."""
        self._listening: Sequence[socket.socket] = ()
        self._last_end = float("-inf")  # when a connection last ended
        self._handshake_turn = asyncio.Lock()
        self._accepting = False
        self._shutting_down = False
        self._tasks: set[asyncio.Task[None]] = set()

    def start(self, listening: Sequence[socket.socket]) -> None:
        """Start accepting connections."""
        self._listening = listening
        self._sweep()

    def secure(self, tls: "LiveContext | None", sources: "SourceRules | None") -> None:
        """Replace the certificate and the IP rules for new connections."""
        self._tls, self._sources = tls, sources

    def guarded(self, application: "ASGIApp") -> "ASGIApp":
        """Wrap ``application`` to reject connections that were accepted under laxer settings."""

        async def check(scope: "Scope", receive: "Receive", send: "Send") -> None:
            is_exposed = self._tls is not None and scope["scheme"] != "https"
            if is_exposed or not self._admit(scope["client"][0]):
                await Response(None, 403, {"connection": "close"})(scope, receive, send)
            else:
                await application(scope, receive, send)

        return check

    async def shutdown(self) -> None:
        """Stop accepting connections and wait, with a timeout, for requests in progress.

        Streaming responses get a shorter timeout.
        """
        self._shutting_down = True
        self._update_keep_alive()
        self._pause()
        began = self._loop.time()
        while (waited := self._loop.time() - began) < _SHUTDOWN_SECONDS_MAX:
            if not self._has_requests(streams=waited < _STREAMS_SECONDS_MAX):
                return
            await asyncio.sleep(_POLL_SECONDS)

    def abort(self) -> None:
        """Stop accepting connections, and close all open ones immediately."""
        self._shutting_down = True
        self._pause()
        for each in self._http_connections():
            each.transport.abort()

    def _has_requests(self, *, streams: bool) -> bool:
        """Return whether any request is in progress, or is likely to arrive in a moment.

        A request whose response is already being streamed counts only if ``streams`` is true.
        """
        since = self._loop.time() - _NEXT_REQUEST_SECONDS
        connections = self._http_connections()
        return self.connections > len(connections) or any(
            (not each.idle and (streams or not each.cycle.response_started))
            or each.expects_request(since)
            for each in connections
        )

    # -- accepting ------------------------------------------------------------------------------

    def _accept(self) -> None:
        if not self._accepting and not self._shutting_down:
            self._accepting = True
            for each in self._listening:
                each.setblocking(False)
                self._loop.add_reader(each.fileno(), self._on_acceptable, each)

    def _pause(self) -> None:
        """Stop accepting. New connections wait in the kernel's backlog."""
        if self._accepting:
            self._accepting = False
            for each in self._listening:
                self._loop.remove_reader(each.fileno())

    def _update_keep_alive(self) -> None:
        """Make responses end their connections while the server is crowded or shutting down.

        A client that is told so reconnects. One whose connection just closes can lose a request.
        """
        is_crowded = self.connections > self._connections_max * _KEEP_ALIVE_SHARE
        closes = is_crowded or self._shutting_down
        self._state.default_headers[:] = [(b"connection", b"close")] if closes else []

    def _on_acceptable(self, listening: socket.socket) -> None:
        if self.connections >= self._connections_max:
            self._pause()  # until a connection ends, or the next sweep
            self._evict_idle()
            return
        try:
            sock, address = listening.accept()
        except BlockingIOError, InterruptedError, ConnectionError:
            return
        except OSError as error:
            log.error("Console failed to accept a connection: %s", error)
            self._pause()
            self._loop.call_later(_RETRY_ACCEPT_SECONDS, self._accept)
            return
        if not self._admit(address[0]):
            sock.close()
            return
        sock.setblocking(False)
        platform.limit_unsent(sock, 2 * _CHUNK_BYTES)
        self.connections += 1
        self._update_keep_alive()
        task = self._loop.create_task(self._serve(sock))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _admit(self, host: str) -> bool:
        """Return whether the IP rules allow a client, and audit a rejection."""
        ip = host.removeprefix(_V4_IN_V6)
        if self._sources is None or (rule := self._sources.rejecting_rule(ip)) is None:
            return True
        from kavka.audit.log import audit_rejected_connection

        audit_rejected_connection(ip, MANAGEMENT, rule)
        return False

    async def _pace_handshake(self) -> None:
        """Space out TLS handshakes, a burst of which would delay running requests and probes."""
        async with self._handshake_turn:
            for _ in range(_ITERATIONS_PER_HANDSHAKE):
                await asyncio.sleep(0)

    async def _serve(self, sock: socket.socket) -> None:
        tls: dict[str, Any] = {}
        if self._tls is not None:
            seconds = TLS_HANDSHAKE_SECONDS_MAX
            tls = {"ssl": self._tls.context, "ssl_handshake_timeout": seconds}
        ended: asyncio.Future[None] = self._loop.create_future()
        try:
            async with asyncio.timeout(TLS_HANDSHAKE_SECONDS_MAX):
                if tls and await is_plain_http(sock):
                    await ask_for_https(sock)
                    sock.close()
                    return
            if tls:
                await self._pace_handshake()
            await self._loop.connect_accepted_socket(
                partial(self._connect, on_end=ended), sock, **tls
            )
            await ended
        except (OSError, ssl.SSLError) as error:
            log.debug("Console connection closed during setup: %s", error)
            sock.close()
        finally:
            self.connections -= 1
            self._last_end = self._loop.time()
            self._update_keep_alive()
            self._accept()

    # -- slow clients ---------------------------------------------------------------------------

    def _http_connections(self) -> list[HttpConnection]:
        return [each for each in self._state.connections if isinstance(each, HttpConnection)]

    def _evict_idle(self) -> None:
        """Close the longest-unused keep-alive connection, if any, to make room for a new client."""
        since = self._loop.time() - _EVICT_IDLE_SECONDS
        if self._last_end > since:
            return  # clients are taking turns, which cannot lose a request
        if unused := [each for each in self._http_connections() if each.is_unused(since)]:
            # With TLS, close() would wait for a client that is not reading.
            min(unused, key=lambda each: each.idle_since).transport.abort()

    def _sweep(self) -> None:
        self._loop.call_later(_SWEEP_SECONDS, self._sweep)
        now = self._loop.time()
        for each in self._http_connections():
            if each.is_slow(now):
                each.transport.abort()
        self._accept()


async def serve(params: StartupParams, shutdown: "Future[None]") -> None:
    """Serve the console and the schema registry until the process exits.

    When the ``shutdown`` future completes, wait for the requests in progress and then exit the
    process.
    """
    from kavka.management.http.startup_gate import StartupGate
    from kavka.management.http.state import AppState
    from kavka.management.http.tls import reload_certificates

    early = None
    if not params.cluster_id:
        gate = StartupGate(params.config)
        early = Server(gate, *await _security(params.config))
        early.start(params.listening)
        started = await asyncio.to_thread(wait_for_broker, params, sys.stdin.buffer)
        if started is None:
            return
        params = started
        gate.broker_started.set()
    config = params.config
    tls, sources = await _security(config)
    app = AppState(params, secure=tls is not None)
    binder = start_restarting(app.logins.bind_earlier_logins)
    report = LocalBroker(params.broker_id, params.control).report
    reporter = start_restarting(partial(publish_problems, StandingProblems(time.monotonic), report))
    servers = []
    if params.registry_listening:
        from kavka.management.registry.hosted import attach
        from kavka.management.registry.limits import MAX_CONNECTIONS

        servers.append(Server(attach(app), tls, sources, MAX_CONNECTIONS))
        servers[-1].start(params.registry_listening)
    if early is not None:
        early.secure(tls, sources)  # the dynamic settings were unknown until now
        gate.open(early.guarded(await _console(app)))
        servers.append(early)
    elif params.listening:
        servers.append(Server(await _console(app), tls, sources))
        servers[-1].start(params.listening)
    platform.lower_priority(_NICE)  # only now, because a client may be waiting for the startup
    log.info("Console started pid=%d", os.getpid())
    warn_of_vulnerabilities([*params.listening, *params.registry_listening])
    contexts = app.brokers.contexts  # SSL contexts for other brokers, added on first use
    if tls is not None:
        contexts.append(tls)
    reloader = asyncio.create_task(reload_certificates(config, contexts))
    await asyncio.wait(
        (reloader, asyncio.wrap_future(shutdown)), return_when=asyncio.FIRST_COMPLETED
    )
    binder.cancel()
    reporter.cancel()
    if shutdown.done():
        await asyncio.gather(*(each.shutdown() for each in servers))
        flush_log()
        os._exit(0)  # the next process resumes the tasks, as after a crash
    reloader.result()


async def _security(config: "BrokerConfig") -> "tuple[LiveContext | None, SourceRules | None]":
    """Return the console's certificate and IP rules."""
    from kavka.management.http.tls import server_context

    sources = None
    if config.has_source_rules:
        from kavka.config.source_rules import rules_of

        sources = rules_of(config, MANAGEMENT, of_brokers=False)
    return await asyncio.to_thread(server_context, config), sources


async def _console(app: "AppState") -> "ASGIApp":
    """Start the console's background services, and return its application."""
    from kavka.management.alarms.monitor import AlarmMonitor
    from kavka.management.any_broker import AnyBroker
    from kavka.management.application import application
    from kavka.management.http.state import is_on_loopback
    from kavka.management.metrics.service import MetricsService
    from kavka.management.tasks.engine import TaskEngine

    config = app.config
    app.metrics = await MetricsService.start(app.brokers, main_directory(config.log_dirs))
    app.tasks = TaskEngine(
        app.brokers,
        app.cluster_for,
        main_directory(config.log_dirs),
        schemas_for=app.schemas_for,
        credentials=app.credentials,
    )
    app.tasks.start()
    app.alarms = AlarmMonitor(
        AnyBroker(app.brokers), app.cluster_id, config.get_str("management.alarm.command")
    )
    app.alarms.problems.sources[Kind.TOKEN_EXPIRING] = app.token_watch.expiring
    app.alarms.problems.sources[Kind.SCRAPE_REJECTED] = app.token_watch.rejected
    await app.alarms.restore(main_directory(config.log_dirs))
    app.metrics.sampler.on_minute(app.alarms.on_minute)
    if not app.secure and not is_on_loopback(config):
        log.warning(
            "Console passwords are sent unencrypted. Add a TLS listener to the broker, or set "
            "management.listener=127.0.0.1:9999"
        )
    return application(app)
