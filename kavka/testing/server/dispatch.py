"""The choice of a request's route, and the check of its input.

A route's function declares all that the route accepts, in its signature. Input that has no
parameter there, or the wrong type, is refused before the function runs.
"""

import inspect
from collections.abc import Callable, Iterable, Mapping
from decimal import Decimal
from functools import cache
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import SplitResult, parse_qsl, unquote

import msgspec

from kavka.testing.messages.request_log import suggestion

if TYPE_CHECKING:
    from kavka.testing.fixtures.base import BrokerFixture

type Body = dict[str, Any]
"""The type of a parameter that takes the whole body, whose fields the test has named."""


class HttpError(Exception):
    """A request that is refused with an HTTP status."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class Request(NamedTuple):
    """A request with its decoded JSON body."""

    method: str
    url: SplitResult
    body: dict[str, Any]


class Route(NamedTuple):
    """A method and a path, such as ``GET /records/{topic}``, and the function that serves them.

    The function's first parameter is the fixture, and the path fills those that it names. The
    others are fields of the body, or query parameters if the route is a GET or takes a ``Body``.
    """

    pattern: str
    function: Callable[..., object]
    needs_cluster: bool = False

    def parts_of(self, request: Request) -> dict[str, str] | None:
        """Return the named parts of a request's path, or None if it is for another route."""
        method, path = self.pattern.split()
        expected, given = path.split("/"), request.url.path.split("/")
        if method != request.method or len(expected) != len(given):
            return None
        parts = {}
        for pattern, part in zip(expected, given, strict=True):
            if pattern.startswith("{"):
                parts[pattern.strip("{}")] = unquote(part, errors="strict")
            elif pattern != part:
                return None
        return parts

    @property
    def options(self) -> dict[str, inspect.Parameter]:
        """The parameters that the query or the body's fields fill."""
        _fixture, *others = parameters_of(self.function).values()
        named = (each for each in others if f"{{{each.name}}}" not in self.pattern)
        return {each.name: each for each in named if each.annotation is not Body}


def respond(routes: Iterable[Route], fixture: BrokerFixture, request: Request) -> object:
    """Carry out a request, and return the body of its response."""
    for route in routes:
        if (parts := route.parts_of(request)) is None:
            continue
        if route.needs_cluster and not hasattr(fixture, "brokers"):
            raise ValueError("this route needs a cluster: kavka serve --ephemeral --brokers 3")
        result = route.function(fixture, **_arguments(route, parts, request))
        return {} if result is None else result
    raise HttpError(HTTPStatus.NOT_FOUND, f"unknown route {request.method} {request.url.path}")


def _arguments(route: Route, parts: Mapping[str, str], request: Request) -> dict[str, Any]:
    parameters = parameters_of(route.function)
    query = without_repeats(parse_qsl(request.url.query, keep_blank_values=True, errors="strict"))
    whole = {name: request.body for name, each in parameters.items() if each.annotation is Body}
    takes_query = bool(whole) or request.method == "GET"
    arguments = {name: _from_text(text, parameters[name]) for name, text in parts.items()}
    arguments |= _bind(query, route.options if takes_query else {}, "parameter", _from_text)
    if whole:
        return arguments | whole
    return arguments | bind_fields(request.body, {} if takes_query else route.options)


def bind_fields(
    body: Mapping[str, object], parameters: Mapping[str, inspect.Parameter]
) -> dict[str, Any]:
    """Return a body's fields as arguments for ``parameters``. Raises ValueError."""
    return _bind(body, parameters, "field", _from_json)


def _bind(
    given: Mapping[str, Any],
    parameters: Mapping[str, inspect.Parameter],
    noun: str,
    convert: Callable[[Any, inspect.Parameter], object],
) -> dict[str, Any]:
    for name in given:
        if name not in parameters:
            known = f"; this route takes {', '.join(parameters) or f'no {noun}s'}"
            raise ValueError(f"unknown {noun} {name!r}{suggestion(name, parameters) or known}")
    for name, parameter in parameters.items():
        if name not in given and parameter.default is parameter.empty:
            raise ValueError(f"the {noun} {name!r} is missing")
    return {name: convert(value, parameters[name]) for name, value in given.items()}


def _from_text(text: str, parameter: inspect.Parameter) -> object:
    value = _convert(text, parameter, strict=False)
    if value is None:
        raise ValueError(f"invalid {parameter.name} {text!r}: leave it out instead")
    return value


def _from_json(value: object, parameter: inspect.Parameter) -> object:
    # Bodies are parsed without rounding, which matters only inside records and schemas.
    return _convert(float(value) if isinstance(value, Decimal) else value, parameter, strict=True)


def _convert(value: object, parameter: inspect.Parameter, *, strict: bool) -> object:
    try:
        return msgspec.convert(value, parameter.annotation, strict=strict)
    except msgspec.ValidationError as error:
        raise ValueError(f"invalid {parameter.name} {value!r:.100}: {error}") from None


@cache
def parameters_of(function: Callable[..., object]) -> Mapping[str, inspect.Parameter]:
    """Return the parameters of a function, or the fields of a named tuple."""
    return inspect.signature(function).parameters


def without_repeats[T](pairs: Iterable[tuple[str, T]]) -> dict[str, T]:
    """Return the pairs of a query or a JSON object. Raises ValueError if a name is repeated."""
    found: dict[str, T] = {}
    for name, value in pairs:
        if name in found:
            raise ValueError(f"{name!r} is given twice")
        found[name] = value
    return found
