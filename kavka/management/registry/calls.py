"""The context of one API request: its parameters, its caller and the caller's permissions."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, Literal

import msgspec

from kavka.management.registry import limits, subjects
from kavka.management.registry.errors import Code, RegistryError
from kavka.management.registry.model import LATEST
from kavka.management.registry.parsing import FORMATS
from kavka.management.registry.service import Registry, View
from kavka.management.registry.state import State
from kavka.protocol.errors import ErrorCode
from kavka.schemas.errors import show

Operation = Literal["DESCRIBE", "WRITE", "DELETE", "ALTER_CONFIGS"]

_AUDIT_CODES: Final = {404: ErrorCode.RESOURCE_NOT_FOUND, 500: ErrorCode.REQUEST_TIMED_OUT}


class Caller:
    """The sender of a request. This base class has all permissions and writes no audit log."""

    async def allowed_topics(self, operation: Operation, topics: Iterable[str]) -> set[str]:
        """Return the subset of ``topics`` on which the caller may perform ``operation``."""
        return set(topics)

    async def may_configure_cluster(self) -> bool:
        return True

    def audit(self, action: str, resource: str, code: ErrorCode) -> None:
        """Write an entry to the audit log."""


class Call:
    """The context of one API request.

    Its methods raise RegistryError for an invalid parameter or a missing permission.
    """

    def __init__(
        self,
        registry: Registry,
        caller: Caller,
        action: str,
        context: str,
        query: dict[str, list[str]],
        body: bytes,
    ) -> None:
        """Create the request context. ``action`` is the request's name in the audit log."""
        self.registry = registry
        self.context = context
        """The schema context from the URL prefix ``/contexts/NAME``, or else the default
        context.
        """
        self.query = query
        self._caller = caller
        self._action = action
        self._body = body
        self._view: View | None = None

    async def state(self) -> State:
        """Return the registry's state.

        The state is brought up to date, if possible, the first time that a request calls this
        method.
        """
        if self._view is None:
            self._view = await self.registry.view()
        return self._view.state

    @contextmanager
    def doubting_absence(self) -> Iterator[None]:
        """Replace a "not found" error from the ``with`` block if the state may be outdated.

        If the registry could not read its topic for this request, the missing item may in fact
        exist. The read error is then raised instead.
        """
        try:
            yield
        except RegistryError as error:
            if error.code.status == 404 and self._view and self._view.failure:
                raise self._view.failure from None
            raise

    # -- parameters -----------------------------------------------------------------------------

    def text(self, name: str) -> str | None:
        return self.query[name][-1] if name in self.query else None

    def flag(self, name: str) -> bool:
        return (self.text(name) or "").lower() == "true"

    def format(self) -> str | None:
        """Return the parameter ``format``, which is one of ``FORMATS``, or None."""
        format = (self.text("format") or "").strip().lower()
        if format and format not in FORMATS:
            message = f"The format {show(format)} is not supported. Use one of {', '.join(FORMATS)}"
            raise RegistryError(Code.BAD_REQUEST, message)
        return format or None

    def qualify(self, subject: str) -> str:
        return subjects.qualify(subject, self.context)

    def page[T](self, items: Sequence[T], maximum: int | None = None) -> Sequence[T]:
        """Return the part of ``items`` that the query parameters ``offset`` and ``limit``
        select.
        """
        offset, limit = max(self._integer("offset"), 0), self._integer("limit")
        return items[offset:][: limit if limit >= 0 else None][:maximum]

    def _integer(self, name: str) -> int:
        try:
            return int(self.text(name) or -1)
        except ValueError:
            raise RegistryError(Code.BAD_REQUEST, f"{name} must be an integer") from None

    def body[T](self, kind: type[T]) -> T:
        try:
            return msgspec.json.decode(self._body.removeprefix(b"\xef\xbb\xbf"), type=kind)
        except msgspec.ValidationError as error:
            raise RegistryError(Code.INVALID_BODY, f"Invalid request body: {error}") from None
        except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
            raise RegistryError(
                Code.BAD_REQUEST, f"The request body is not valid JSON: {error}"
            ) from None

    def refuse_fields(self, code: Code, is_unsupported: Callable[[str], bool]) -> None:
        """Raise RegistryError if the body sets an unsupported field.

        Clients send the fields that they do not use as null, false or empty, which is accepted.
        """
        for name, value in self.body(dict[str, object]).items():
            if value and is_unsupported(name):
                raise RegistryError(code, f"{show(name)} is not supported")

    # -- permissions ----------------------------------------------------------------------------

    async def visible[T](self, items: Sequence[T], subject_of: Callable[[T], str]) -> list[T]:
        """Return the items whose subjects the caller may read."""
        topics = [subjects.topic_of(subject_of(each)) for each in items]
        allowed = await self._caller.allowed_topics("DESCRIBE", set(topics))
        return [each for each, topic in zip(items, topics, strict=True) if topic in allowed]

    async def require(self, operation: Operation, *scopes: str) -> None:
        """Raise RegistryError unless the caller may perform ``operation`` on all ``scopes``.

        Each scope is a subject or a schema context. A subject requires the permission on its topic.
        Anyone may describe a context, but changing one requires ALTER_CONFIGS on the cluster.
        """
        names = {each: subjects.topic_of(each) for each in scopes if subjects.is_subject(each)}
        allowed = await self._caller.allowed_topics(operation, set(names.values()))
        for scope in scopes:
            if scope in names and names[scope] not in allowed:
                needs = f"{operation} on the topic {show(names[scope])}"
                raise self.denied(_resource(scope), needs, ErrorCode.TOPIC_AUTHORIZATION_FAILED)
            if scope not in names and operation != "DESCRIBE":
                await self.require_cluster(scope)

    async def require_cluster(self, scope: str) -> None:
        if not await self._caller.may_configure_cluster():
            needs = "ALTER_CONFIGS on the cluster"
            raise self.denied(_resource(scope), needs, ErrorCode.CLUSTER_AUTHORIZATION_FAILED)

    def denied(self, resource: str, needs: str, code: ErrorCode) -> RegistryError:
        """Write a denial to the audit log, and return the error to raise."""
        self._caller.audit(self._action, resource, code)
        return RegistryError(Code.FORBIDDEN, f"Not authorized: this requires {needs}")

    @contextmanager
    def auditing_failure(self, scope: str) -> Iterator[None]:
        try:
            yield
        except RegistryError as error:
            code = _AUDIT_CODES.get(error.code.status, ErrorCode.INVALID_REQUEST)
            self._caller.audit(self._action, _resource(scope), code)
            raise

    def audit_success(self, scope: str, detail: object = None) -> None:
        resource = _resource(scope) + ("" if detail is None else f":{detail}")
        self._caller.audit(self._action, resource, ErrorCode.NONE)


def _resource(scope: str) -> str:
    if subjects.is_subject(scope):
        return f"Subject:{scope}"
    return f"SchemaContext:{subjects.context_of(scope)}"


def version_number(text: str) -> int:
    """Parse a schema version from a URL path: a positive number, or ``latest`` (also ``-1``)."""
    if text.lower() in ("latest", str(LATEST)):
        return LATEST
    if (number := positive_number(text)) is None:
        raise RegistryError(
            Code.INVALID_VERSION,
            f"The specified version {show(text)} is not a valid version id. Use a number from 1 "
            f'to {limits.MAX_NUMBER}, or "latest"',
        )
    return number


def positive_number(text: str) -> int | None:
    """Parse a schema id or a version number. Return None if ``text`` is not a valid one."""
    is_short_number = text.isascii() and text.isdecimal() and len(text) <= 10
    return int(text) if is_short_number and 0 < int(text) <= limits.MAX_NUMBER else None
