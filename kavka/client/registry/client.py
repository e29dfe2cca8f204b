"""The operations of the schema registry's REST API."""

import asyncio
from typing import Final
from urllib.parse import quote, urlencode
from uuid import UUID

import msgspec

from kavka.client.registry.errors import NotFound, Rejected, Unavailable, failure_of
from kavka.client.registry.transport import Transport
from kavka.runtime.texts import tr

LATEST: Final = "latest"
_READ_SECONDS: Final = 15.0
_WRITE_SECONDS: Final = 60.0  # the registry may have to parse and compare large schemas
_MESSAGE_CHARACTERS: Final = 4_000


class Reference(msgspec.Struct, frozen=True):
    """A reference from one schema to another, which is imported under ``name``."""

    name: str
    subject: str
    version: int


class Definition(msgspec.Struct, frozen=True, rename="camel"):
    """The content of a schema."""

    schema: str
    schema_type: str = "AVRO"
    references: tuple[Reference, ...] | None = ()


class Registered(Definition, frozen=True):
    """A schema as the registry returns it, with its subject, version, id, GUID and timestamp.

    Each endpoint returns only some of these fields. The rest keep their default values.
    """

    subject: str = ""
    version: int = 0
    id: int = 0
    guid: UUID | None = None
    ts: int | None = None
    is_new: bool | None = None
    """Whether a registration added this version. Only Kavka's registry says so."""


class Use(msgspec.Struct, frozen=True):
    """A subject and version under which a schema is registered."""

    subject: str
    version: int


class _Id(msgspec.Struct):
    id: int
    context: str = "."


class _Added(msgspec.Struct, rename="camel"):
    id: int
    is_new: bool | None = None


class _Verdict(msgspec.Struct):
    is_compatible: bool
    messages: list[str] | None = None


class _Config(msgspec.Struct, rename="camel"):
    compatibility_level: str | None = None


class _Mode(msgspec.Struct):
    mode: str


class _Error(msgspec.Struct):
    message: str


class RegistryClient:
    """A client for the schema registry's REST API. It caches nothing.

    Methods raise RegistryFailure. The methods for compatibility levels and modes accept None as the
    subject, to refer to the registry-wide default.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def subjects(self, *, deleted: bool = False) -> list[str]:
        return sorted(await self._request(list[str], "GET", "subjects", deleted=deleted))

    async def versions(self, subject: str, *, deleted: bool = False) -> list[int]:
        path = ("subjects", subject, "versions")
        return sorted(await self._request(list[int], "GET", *path, deleted=deleted))

    async def live(self, subject: str) -> list[int]:
        """Return a subject's version numbers, excluding soft-deleted versions.

        The list is empty if the subject does not exist.
        """
        try:
            return await self.versions(subject)
        except NotFound:
            return []

    async def version(
        self, subject: str, version: int | str = LATEST, *, deleted: bool = False
    ) -> Registered:
        path = ("subjects", subject, "versions", version)
        return await self._request(Registered, "GET", *path, deleted=deleted)

    async def listing(
        self, prefix: str, offset: int, limit: int, *, latest_only: bool
    ) -> list[Registered]:
        """Return a page of the live versions in the subjects that start with ``prefix``."""
        return await self._request(
            list[Registered],
            "GET",
            "schemas",
            subjectPrefix=prefix,
            latestOnly=latest_only,
            offset=str(offset),
            limit=str(limit),
        )

    async def pair(
        self, subject: str, old: int | None, new: int | None
    ) -> tuple[Registered, Registered]:
        """Return the versions ``old`` and ``new`` of a subject, for comparing them.

        ``new`` defaults to the latest version, and ``old`` to the version before ``new``.
        """
        numbers = await self.live(subject) or await self.versions(subject, deleted=True)
        new = new or numbers[-1]
        old = old or max((each for each in numbers if each < new), default=new)
        return (
            await self.version(subject, old, deleted=True),
            await self.version(subject, new, deleted=True),
        )

    async def schema(self, schema_id: int | UUID, subject: str = "") -> Registered:
        """Return the schema that has the given id or GUID.

        Ids are unique only within a schema context (a namespace in the registry). The id is looked
        up in the context that ``subject`` belongs to.
        """
        if isinstance(schema_id, UUID):
            found = await self._request(Registered, "GET", "schemas", "guids", schema_id)
            return msgspec.structs.replace(found, guid=schema_id)
        found = await self._request(Registered, "GET", "schemas", "ids", schema_id, subject=subject)
        return msgspec.structs.replace(found, id=schema_id)

    async def uses(self, schema_id: int | UUID, subject: str = "") -> list[Use]:
        """Return the subject versions that contain a schema, including deleted versions."""
        if isinstance(schema_id, UUID):
            ids = await self._request(list[_Id], "GET", "schemas", "guids", schema_id, "ids")
            if not ids:
                return []
            schema_id = ids[0].id
            if ids[0].context != ".":
                subject = f":{ids[0].context}:"
        path = ("schemas", "ids", schema_id, "versions")
        return await self._request(list[Use], "GET", *path, subject=subject, deleted=True)

    async def register(
        self, subject: str, definition: Definition, *, normalize: bool = False
    ) -> Registered:
        """Register a schema, unless the subject already has it, and return its version."""
        path = ("subjects", subject, "versions")
        added = await self._request(_Added, "POST", *path, body=definition, normalize=normalize)
        found = await self.look_up(subject, definition, normalize=normalize)
        return msgspec.structs.replace(found, is_new=added.is_new)

    async def look_up(
        self, subject: str, definition: Definition, *, normalize: bool = False
    ) -> Registered:
        """Return the version of a subject that has this schema."""
        path = ("subjects", subject)
        return await self._request(Registered, "POST", *path, body=definition, normalize=normalize)

    async def incompatibilities(
        self,
        subject: str,
        definition: Definition,
        version: int | str | None = None,
        *,
        normalize: bool = False,
    ) -> list[str]:
        """Check a schema's compatibility with a subject, and return the reasons if it fails.

        The list is empty if the schema is compatible. If ``version`` is given, the schema is
        checked against only that version. Otherwise it is checked as if it were being registered.
        """
        path = ("compatibility", "subjects", subject, "versions", *([version] if version else []))
        verdict = await self._request(
            _Verdict, "POST", *path, body=definition, verbose=True, normalize=normalize
        )
        if verdict.is_compatible:
            return []
        return verdict.messages or [tr("The registry gave no reason.")]

    async def delete(
        self, subject: str, version: int | str | None = None, *, permanent: bool = False
    ) -> list[int]:
        """Delete one version or a whole subject, and return the deleted version numbers.

        A version or subject must be soft-deleted before it can be deleted with ``permanent``.
        """
        if version is None:
            path = ("subjects", subject)
            return await self._request(list[int], "DELETE", *path, permanent=permanent)
        one = ("subjects", subject, "versions", version)
        return [await self._request(int, "DELETE", *one, permanent=permanent)]

    async def level(self, subject: str | None, *, inherited: bool = True) -> str | None:
        """Return a subject's compatibility level.

        If the subject has no level of its own, return the registry-wide default, or None if
        ``inherited`` is false.
        """
        try:
            path = _scope("config", subject)
            config = await self._request(_Config, "GET", *path, defaultToGlobal=inherited)
        except NotFound:
            if subject is None:
                raise
            return await self.level(None) if inherited else None
        return config.compatibility_level

    async def set_level(self, subject: str | None, level: str | None) -> None:
        """Set a subject's compatibility level. If ``level`` is None, revert to the default."""
        await self._set("config", subject, level and {"compatibility": level})

    async def mode(self, subject: str | None) -> str:
        path = _scope("mode", subject)
        return (await self._request(_Mode, "GET", *path, defaultToGlobal=True)).mode

    async def set_mode(self, subject: str | None, mode: str | None, *, force: bool = False) -> None:
        """Set a subject's mode, such as READONLY. If ``mode`` is None, revert to the default."""
        await self._set("mode", subject, mode and {"mode": mode}, force=force)

    async def _set(self, kind: str, subject: str | None, body: object, force: bool = False) -> None:
        method = "PUT" if body else "DELETE"
        try:
            await self._request(object, method, *_scope(kind, subject), body=body, force=force)
        except NotFound:
            if body:
                raise

    async def _request[T](
        self, kind: type[T], method: str, *path: object, body: object = None, **query: str | bool
    ) -> T:
        given = {name: "true" if each is True else each for name, each in query.items() if each}
        try:
            target = "".join(f"/{_segment(str(each))}" for each in path)
            target += f"?{urlencode(given)}" if given else ""
            content = msgspec.json.encode(body) if body else b""
        except UnicodeError:
            raise Rejected(tr("Subjects and schemas must be valid UTF-8")) from None
        try:
            async with asyncio.timeout(_READ_SECONDS if method == "GET" else _WRITE_SECONDS):
                status, response = await self._transport(method, target, content)
        except TimeoutError:
            raise Unavailable(tr("The schema registry did not respond in time")) from None
        try:
            if status == 200:
                return msgspec.json.decode(response, type=kind)
            message = msgspec.json.decode(response, type=_Error).message
        except msgspec.DecodeError, UnicodeError, RecursionError:
            raise Unavailable(
                tr(
                    "Unexpected response with HTTP status %(status)s. Check the schema registry's "
                    "URL and credentials",
                    status=status,
                )
            ) from None
        raise failure_of(status, message[:_MESSAGE_CHARACTERS])


def _scope(kind: str, subject: str | None) -> tuple[str, ...]:
    return (kind,) if subject is None else (kind, subject)


def _segment(text: str) -> str:
    """Percent-encode one segment of a URL path.

    Raises Rejected for an empty segment, ``.`` or ``..``, because the URL would then refer to a
    different resource.
    """
    if text in ("", ".", ".."):
        raise Rejected(tr("%(name)s is not a valid subject or version", name=repr(text)))
    return quote(text, safe="")
