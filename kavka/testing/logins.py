"""SCRAM users and OAUTHBEARER tokens for test brokers that were given ``mechanisms``."""

import base64
import json
import socket
import threading
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from functools import partial
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from typing import TYPE_CHECKING, Any, Final, cast
from urllib.parse import parse_qsl, unquote

from kavka.broker.security.sasl import jwt
from kavka.broker.security.users import new_salt
from kavka.protocol.sasl import scram
from kavka.replication.znodes import sanitize
from kavka.runtime.clock import real_wall_ms
from kavka.testing import operations
from kavka.testing.security import OAUTHBEARER, ConnectionInfo

if TYPE_CHECKING:
    from kavka.broker.context import Broker
    from kavka.testing.control import LocalControl

_OPAQUE_TOKEN_USER: Final = "oauth"
_TOKEN_SECONDS: Final = 3600
_BODY_BYTES_MAX: Final = 1 << 16
_CLOSE_POLL_SECONDS: Final = 0.02


def set_up(
    control: "LocalControl", access: ConnectionInfo, mechanisms: Sequence[str], cleanup: ExitStack
) -> ConnectionInfo:
    """Let clients log in to running brokers with ``mechanisms``; return the updated ``access``."""
    for mechanism in scram.MECHANISMS.keys() & mechanisms:
        for name, password in access.users.items():
            control.run(_store_scram_user, name, password, scram.MECHANISMS[mechanism])
    if OAUTHBEARER in mechanisms:
        endpoint = _TokenEndpoint("127.0.0.1" if access.also_at is None else "0.0.0.0")
        cleanup.callback(endpoint.close)
        access = access._replace(token_url=endpoint.url)
    return access._replace(mechanism=mechanisms[0])


async def _store_scram_user(
    brokers: Sequence["Broker"], name: str, password: str, mechanism: scram.ScramMechanism
) -> None:
    new = scram.create_credential(mechanism, password, new_salt(), scram.ITERATIONS_MIN)
    stored = {mechanism.sasl_name: scram.render_credential(new)}
    await brokers[0].override_store.update("users", sanitize(name), lambda old: old.update(stored))

    def is_known(broker: "Broker") -> bool:
        return broker.authentication.users.credential(name, mechanism) == new

    for broker in brokers:
        await operations.run_on(broker, operations.wait_until(partial(is_known, broker)))


def token_user(token: str) -> str:
    """Return the subject of a JWT, which is not verified, or a fixed name for any other token."""
    with suppress(jwt.TokenError):
        subject = jwt.parse(token).claims.get("sub")
        if subject and isinstance(subject, str):
            return subject
    return _OPAQUE_TOKEN_USER


class _TokenEndpoint:
    """An OAuth 2.0 token endpoint that gives every client a JWT with its id as the subject."""

    def __init__(self, host: str) -> None:
        self._listener = socket.create_server((host, 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}/token"
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._serve, name="kavka-tokens", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop serving, and release the port."""
        self._closing.set()
        self._thread.join()
        self._listener.close()

    def _serve(self) -> None:
        self._listener.settimeout(_CLOSE_POLL_SECONDS)
        while not self._closing.is_set():
            with suppress(OSError), self._listener.accept()[0] as client:
                _TokenHandler(client, ("", 0), cast(Any, None))


class _TokenHandler(BaseHTTPRequestHandler):
    timeout = 2  # requests are served one at a time

    def do_POST(self) -> None:
        try:
            status, result = HTTPStatus.OK, _token_response(self._client_id())
        except ValueError:
            status, result = HTTPStatus.BAD_REQUEST, {"error": "invalid_request"}
        data = json.dumps(result).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, format: str, *values: object) -> None:
        """Suppress the access log."""

    def _client_id(self) -> str:
        """Return the id from the Basic credentials or the form (RFC 6749). Raises ValueError."""
        length = int(self.headers.get("Content-Length", 0))
        if not 0 <= length <= _BODY_BYTES_MAX:
            raise ValueError("the body is too large")
        form = dict(parse_qsl(self.rfile.read(length).decode()))
        scheme, _, credentials = self.headers.get("Authorization", "").partition(" ")
        if scheme.lower() == "basic":
            return unquote(base64.b64decode(credentials).decode().partition(":")[0])
        return form.get("client_id", _OPAQUE_TOKEN_USER)


def _token_response(client_id: str) -> dict[str, object]:
    now = real_wall_ms() // 1000  # librdkafka compares the expiry with the real date
    claims = {"sub": client_id, "iat": now, "exp": now + _TOKEN_SECONDS}
    # Java's client rejects a token whose third part is empty.
    parts = (b'{"alg":"none"}', json.dumps(claims).encode(), b"unsigned")
    token = b".".join(base64.urlsafe_b64encode(part).rstrip(b"=") for part in parts).decode()
    return {"access_token": token, "token_type": "Bearer", "expires_in": _TOKEN_SECONDS}
