"""Route decorators and the request context (:class:`Call`) for API and page handlers.

::

    class NewTopic(msgspec.Struct):
        name: str
        partitions: int = 3

    @post("/topics")
    async def create(call: Call, body: NewTopic) -> Created:  # 400 for an invalid body
        return await topics.create(call.cluster, body)  # runs with call.user's permissions

A handler's signature declares its inputs and its response type (see
:mod:`kavka.management.http.signature`). An API handler returns a value to encode as JSON, or None
for 204 No Content. A page handler returns a Response. Both raise exceptions to report errors (see
:mod:`kavka.management.problems`).

The module and function names of an API handler form its OpenAPI operation ID, which is public.
"""

import asyncio
import secrets
from collections.abc import Callable, Mapping
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import parse_qs

import msgspec

from kavka.management.forwarding import PAGE_PING_SECONDS, cluster_for
from kavka.management.http.signature import Handler, Signature, refuse_dry_run, signature_of
from kavka.management.problems import Problem
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from starlette.requests import Request
    from starlette.responses import Response

    from kavka.client.connection import ClusterClient
    from kavka.management.forwarding import ConsoleUser
    from kavka.management.http.state import AppState
    from kavka.management.metrics.sampler import Sample

FORM_TOKEN: Final = "form_token"
_FORM: Final = "application/x-www-form-urlencoded"
_FORM_FIELDS_MAX: Final = 2000


class Call:
    """Context of one HTTP request: the request, its user and the application state."""

    __slots__ = (
        "_cluster",
        "_request",
        "_sample",
        "app",
        "cluster_operations",
        "instance_name",
        "is_page",
        "lacks_zookeeper",
        "optional_user",
        "response_to_repeats",
        "session",
        "unresponsive",
    )

    def __init__(
        self, request: "Request", app: "AppState", user: "ConsoleUser | None", session: str = ""
    ) -> None:
        self._request = request
        self.app = app
        self.optional_user = user
        self.session = session  # ID of the session or token; empty without one
        self.instance_name = ""  # for the pages of a cluster that is an instance
        self.is_page = False  # true for a console page, false for the API
        self.cluster_operations: list[str] | None = None  # of a page's user, if known
        self.unresponsive: set[int] = set()  # brokers that the response omits
        self.lacks_zookeeper = False  # true if the response shows cached data
        self.response_to_repeats: Response | None = None  # of a form whose response has a secret
        self._cluster: ClusterClient | None = None
        self._sample: Sample | None = None

    async def skip_unresponsive_brokers(self) -> None:
        """Find out which brokers are unresponsive, and skip them for the rest of this HTTP request.

        Kafka requests to those brokers then fail immediately instead of waiting for a timeout.
        """
        brokers, unresponsive = self.app.brokers, self.unresponsive

        async def is_responsive(broker: int) -> bool:
            if broker in unresponsive or not await brokers.is_responsive(broker, PAGE_PING_SECONDS):
                unresponsive.add(broker)
            return broker not in unresponsive

        # Use a new client: cached metadata may name an unresponsive broker as a leader.
        self._cluster = cluster_for(brokers, self.user, is_responsive, accepts_partial=True)
        self.lacks_zookeeper, _ = await asyncio.gather(
            brokers.lacks_zookeeper(), asyncio.gather(*map(is_responsive, await brokers.alive()))
        )

    @property
    def user(self) -> "ConsoleUser":
        """The authenticated user. Use it only in routes that require a login."""
        assert self.optional_user is not None, "this route does not require a login"
        return self.optional_user

    @property
    def cluster(self) -> "ClusterClient":
        """Cluster client that acts with the user's permissions.

        For a GET request, the client fails instead of waiting for a frozen broker.
        """
        if self._cluster is None:
            brokers = self.app.brokers
            is_responsive = brokers.is_worth_trying if self._request.method == "GET" else None
            self._cluster = cluster_for(brokers, self.user, is_responsive)
        return self._cluster

    async def sample(self) -> "Sample":
        """Return the current metrics.

        A console page gets a sample that can be older than the sample for an API request. That is
        acceptable because pages refresh themselves. All parts of a page get the same sample.
        """
        sampler = self.app.metrics.sampler
        if not self.is_page:
            return await sampler.sample()
        may_have_changed = self._request.method != "GET"
        if self._sample is None or may_have_changed:
            self._sample = await sampler.recent()
        return self._sample

    @property
    def request(self) -> "Request":
        """The underlying Starlette request."""
        return self._request

    @property
    def path(self) -> "Mapping[str, Any]":
        """Path parameters by name."""
        return self._request.path_params

    @property
    def query(self) -> Mapping[str, str]:
        """Query string parameters by name."""
        return self._request.query_params

    @property
    def address(self) -> str:
        """The client's IP address."""
        return address_of(self._request)

    async def json(self, *, required: bool) -> object:
        """Decode the JSON body. Unless it is ``required``, an empty body is returned as None.

        An optional body is decoded whatever its content type, so that no ``dry_run`` is missed.
        """
        if required and self._content_type() != "application/json":
            raise Problem(415, "UNSUPPORTED_MEDIA_TYPE", tr("Send the body as application/json"))
        data = await self._request.body()
        try:
            return msgspec.json.decode(data) if required or data.strip() else None
        except (UnicodeError, RecursionError) as error:
            raise msgspec.DecodeError(str(error)) from None

    async def form(self) -> dict[str, str]:
        """Return the fields of a submitted form, with the last value of any repeated field."""
        return {name: values[-1] for name, values in (await self.fields()).items()}

    async def fields(self) -> dict[str, list[str]]:
        """Return the fields of a submitted form, after checking its CSRF token.

        Each field has a list of values, because fields such as checkboxes can be repeated.
        """
        if self._content_type() != _FORM:
            raise Problem(
                415, "UNSUPPORTED_MEDIA_TYPE", tr("Send the form as %(type)s", type=_FORM)
            )
        try:
            text = (await self._request.body()).decode()
            fields = parse_qs(text, keep_blank_values=True, max_num_fields=_FORM_FIELDS_MAX)
        except ValueError:
            raise Problem(400, "INVALID_BODY", tr("The form is malformed")) from None
        self._check_form(fields.pop(FORM_TOKEN, [""])[-1])
        refuse_dry_run(fields)
        return fields

    async def files(self, *, is_page: bool) -> dict[str, bytes]:
        """Return the uploaded parts by field name. With ``is_page``, check the CSRF token."""
        from kavka.management.http.uploads import parse

        try:
            kind = self._request.headers.get("content-type", "")
            parts = parse(kind, await self._request.body())
        except ValueError as error:
            raise Problem(400, "INVALID_BODY", str(error)) from None
        if is_page:
            self._check_form(parts.pop(FORM_TOKEN, b"").decode("latin-1"))
            refuse_dry_run(parts)
        return parts

    def _check_form(self, token: str) -> None:
        if not self.app.is_form_token(self.session, token.partition(".")[0]):
            raise Problem(403, "FORM_EXPIRED", tr("This form has expired. Reload the page"))

    @property
    def form_token(self) -> str:
        """A new value for the hidden field ``form_token``, which every form sends.

        It consists of the CSRF token, a dot, and a random part that tells a new submission from a
        repeated one (see :mod:`kavka.management.http.submissions`).
        """
        return f"{self.app.form_token(self.session)}.{secrets.token_hex(8)}"

    def _content_type(self) -> str:
        return self._request.headers.get("content-type", "").partition(";")[0].strip().lower()


class Route(NamedTuple):
    """An HTTP method and path, and their handler."""

    method: str
    path: str
    handler: Handler
    needs_login: bool
    signature: Signature


_ROUTES: Final[dict[str, list[Route]]] = {}  # by the name of the handler's module


def routes_in(module: str) -> list[Route]:
    """Import a module, and return its routes in the order of their definition."""
    import_module(module)
    return _ROUTES[module]


def _route_decorator[H: Handler](method: str) -> "Callable[..., Callable[[H], H]]":
    """Return the decorator that registers a handler for an HTTP method, such as ``@get(path)``.

    The decorator returns the handler unchanged, so the code for console pages can call API handlers
    as ordinary functions.
    """

    def route(path: str, *, needs_login: bool = True) -> Callable[[H], H]:
        def register(handler: H) -> H:
            made = Route(method, path, handler, needs_login, signature_of(handler))
            _ROUTES.setdefault(handler.__module__, []).append(made)
            return handler

        return register

    return route


get: Final = _route_decorator("GET")
post: Final = _route_decorator("POST")
put: Final = _route_decorator("PUT")
patch: Final = _route_decorator("PATCH")
delete: Final = _route_decorator("DELETE")


def address_of(request: "Request") -> str:
    """Return the client's IP address, without the IPv4-mapped prefix."""
    assert request.client is not None, "the server skips requests without an address"
    return request.client.host.removeprefix("::ffff:")
