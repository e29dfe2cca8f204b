"""Reads and writes of the registry.

Reads first bring the in-memory state up to date. A write is retried if another broker wrote first.
"""

import asyncio
import contextlib
import itertools
import random
import time
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from kavka.management.registry import decisions
from kavka.management.registry.decisions import Plan
from kavka.management.registry.errors import Code, RegistryError
from kavka.management.registry.model import IMPORT, Content, SchemaRequest, Version
from kavka.management.registry.parsing import Parsed, Parser
from kavka.management.registry.state import State
from kavka.management.registry.store import OutcomeUnknown, Store, TemporaryFailure
from kavka.runtime.backoff import backoff
from kavka.schemas import SCHEMA_TYPES

_REQUEST_SECONDS: Final = 25.0  # below the 30 s after which most clients give up
_READ_SECONDS: Final = 5.0  # how long a read waits for a sync, after the initial load
_KNOWN_ID_SECONDS: Final = 0.5  # the same wait, if the schema id is already in memory
_KNOWN_ID_MAX_AGE_SECONDS: Final = 1.0
_BACKOFF: Final = 0.005
_BACKOFF_MAX: Final = 0.25


class View(NamedTuple):
    """The state to serve a read from. If it could not be updated, ``failure`` is the error."""

    state: State
    failure: RegistryError | None


class Registration(NamedTuple):
    """The result of registering a schema. ``is_new`` says whether the request added the version."""

    version: Version
    is_new: bool


class Registry:
    """A schema registry that keeps its data in a :class:`Store`. Methods raise RegistryError."""

    def __init__(self, store: Store, cluster_id: str) -> None:
        self.store = store
        self.cluster_id = cluster_id
        self.parser = Parser()
        self._sync_lock = asyncio.Lock()
        self._write_lock = asyncio.Lock()
        self._syncs_started = 0
        self._last_sync = 0  # sequence number of the last sync that succeeded
        self._refreshed_at = float("-inf")

    # -- reading --------------------------------------------------------------------------------

    async def view(self) -> View:
        """Return a state that includes every write that any broker has acknowledged.

        If the registry's topic is unavailable, return the last known state together with the error.
        """
        try:
            await self._catch_up(retry=False)
        except RegistryError as failure:
            if not self.store.is_loaded:
                raise
            return View(self.store.state, failure)
        return View(self.store.state, None)

    async def read_by_id(self, query: Callable[[State], list[Version]]) -> list[Version]:
        """Return the versions that ``query`` finds for a schema id or GUID.

        An id always identifies the same schema, so a result that is found in memory does not have
        to be checked against the topic each time. As a consequence, this broker may still return a
        schema for one second after another broker has deleted it.
        """
        now = asyncio.get_running_loop().time()
        if self.store.is_loaded and now - self._refreshed_at > _KNOWN_ID_MAX_AGE_SECONDS:
            self._refreshed_at = now
            with contextlib.suppress(RegistryError):
                await self._catch_up(retry=False, seconds=_KNOWN_ID_SECONDS)
        if self.store.is_loaded and (found := query(self.store.state)):
            return found
        await self._catch_up(retry=True)
        return query(self.store.state)

    async def _catch_up(self, *, retry: bool, seconds: float | None = None) -> None:
        """Bring the state up to date, or raise RegistryError on a failure or a timeout.

        Temporary failures such as a leader election are retried until the timeout if ``retry`` is
        true, or if there is no loaded state to fall back on. A sync that finds a recreated topic
        discards the state.
        """
        seconds = seconds or (_READ_SECONDS if self.store.is_loaded else _REQUEST_SECONDS)
        failure = RegistryError(Code.TIMED_OUT, "Timed out reading the stored schemas")
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                for attempt in itertools.count(1):
                    try:
                        return await self._sync()
                    except TemporaryFailure as error:
                        if not retry and self.store.is_loaded:
                            raise
                        failure = error
                    await asyncio.sleep(backoff(attempt, _BACKOFF, _BACKOFF_MAX))
        raise failure

    async def _sync(self) -> None:
        """Bring the state up to date. Callers that wait at the same time share one sync."""
        started_earlier = self._syncs_started
        async with self._sync_lock:
            if self._last_sync <= started_earlier:
                self._syncs_started += 1
                await self.store.sync()
                self._last_sync = self._syncs_started

    # -- writing --------------------------------------------------------------------------------

    async def write[T](self, decide: Callable[[State], Plan[T]], *, take_over: bool = False) -> T:
        """Call ``decide`` with the current state, write the plan's records and return its result.

        ``decide`` is usually a function from the module ``decisions``.
        """

        async def decide_now(state: State) -> Plan[T]:
            return decide(state)

        return await self._write(decide_now, take_over)

    async def _write[T](self, decide: Callable[[State], Awaitable[Plan[T]]], take_over: bool) -> T:
        """Get a plan from ``decide`` and write its records.

        If another broker writes first, update the state and call ``decide`` again. While an earlier
        write is unconfirmed, nothing is decided: it could undo even "nothing to do" or "not found".
        """
        interrupted: Plan[T] | None = None
        position: Hashable = None
        problem = "other requests were in progress"
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_REQUEST_SECONDS), self._write_lock:
                for attempt in itertools.count(1):
                    try:
                        await self.store.recall_ids()
                        await self._sync()
                        # If the interrupted write succeeded after all, do not repeat it. A repeated
                        # deletion could delete a second version, or fail with "not found".
                        if interrupted is not None and self.store.has_landed():
                            return interrupted.result
                        if position != self.store.position:
                            position, interrupted = self.store.position, None
                        if interrupted is None:
                            await self._require_confirmed_state()
                        plan = await decide(self.store.state)
                        decisions.check_write_size(plan.records)
                        if not plan.records or await self.store.append(
                            plan.records, position, take_over=take_over
                        ):
                            self._refreshed_at = float("-inf")  # a read by id must see this write
                            return plan.result
                    except OutcomeUnknown as error:
                        interrupted, problem = plan, str(error)
                    except TemporaryFailure as error:
                        problem = error.message
                    await asyncio.sleep(random.random() * backoff(attempt, _BACKOFF, _BACKOFF_MAX))
        raise RegistryError(
            Code.TIMED_OUT, f"Timed out, and the change may or may not be stored: {problem}"
        )

    async def _require_confirmed_state(self) -> None:
        """Raise TemporaryFailure if an earlier write may still change the state."""
        if self.store.has_unconfirmed_write:
            await self.store.fence_lost_write()
            raise TemporaryFailure(Code.STORE_FAILED, "an earlier write is not replicated yet")

    # -- schemas --------------------------------------------------------------------------------

    async def register(
        self,
        state: State,
        subject: str,
        request: SchemaRequest,
        *,
        normalize: bool,
        force: bool = False,
    ) -> Registration:
        """Add a schema to a subject, unless the subject already has it.

        With ``force``, the schema need not be compatible with earlier versions.
        """

        async def decide(current: State) -> Plan[Registration]:
            return await self._plan_registration(current, subject, request, normalize, force)

        if self.store.has_unconfirmed_write:
            return await self._write(decide, take_over=False)
        # Plan once without the write lock. Most requests send an already registered schema, so they
        # need neither the lock nor an available topic. For a new schema, this fills the parser's
        # caches, so that the slow work is not done under the lock.
        plan = await decide(state)
        return await self._write(decide, take_over=False) if plan.records else plan.result

    async def look_up(
        self, state: State, subject: str, request: SchemaRequest, *, normalize: bool, deleted: bool
    ) -> Version:
        """Return the version that has the request's schema, in a subject or its namesakes."""
        failure = RegistryError(Code.SCHEMA_NOT_FOUND, "Schema not found")
        for name in state.namesakes(subject):
            if not (versions := state.versions(name, deleted=deleted)):
                continue
            try:
                _, known = await self._find(
                    state, name, request, versions, normalize, same_indexes=request.is_descriptor
                )
            except RegistryError as error:  # its references may exist only in another context
                if name == subject:
                    failure = error
                continue
            if known is not None and not state.is_shadowed(known, subject):
                return known
        state.require_versions(subject, deleted=deleted)
        raise failure

    async def check(
        self, state: State, subject: str, request: SchemaRequest, against: list[Version] | None
    ) -> list[str]:
        """Return the reasons why the request's schema is incompatible, or an empty list.

        The schema is compared with the versions in ``against``. If that is None, it is compared
        with the versions that a registration would check.
        """
        content = decisions.content_of(state, subject, request)
        if against is None:
            against = decisions.versions_to_compare(state, subject, content)
        return await self._compare(state, subject, content, against)

    async def _plan_registration(
        self, state: State, subject: str, request: SchemaRequest, normalize: bool, force: bool
    ) -> Plan[Registration]:
        versions = decisions.reusable(state, subject, request)
        content, known = await self._find(
            state, subject, request, versions, normalize, same_indexes=True
        )
        if known is not None:
            return Plan([], Registration(known, is_new=False))
        decisions.check_mode(state, subject, request)
        is_checked = state.mode(subject) != IMPORT
        against: list[Version] | None = [] if force else None
        if is_checked and (reasons := await self.check(state, subject, request, against)):
            level = state.config(subject).compatibility_level
            raise RegistryError(
                Code.INCOMPATIBLE,
                "Schema being registered is incompatible with an earlier schema for subject "
                f'"{subject}", details: the level is {level}. {"; ".join(reasons)}',
            )
        now_ms = time.time_ns() // 1_000_000
        records, version = decisions.register(state, subject, request, content, now_ms)
        return Plan(records, Registration(version, is_new=True))

    async def _find(
        self,
        state: State,
        subject: str,
        request: SchemaRequest,
        versions: list[Version],
        normalize: bool,
        *,
        same_indexes: bool,
    ) -> tuple[Content, Version | None]:
        """Return the schema content to store for a request, and the match among ``versions``.

        The version is None if none of them has this schema. With ``same_indexes``, a
        regrouped Protobuf schema matches only if its records name their messages the same way.
        """
        sent = decisions.content_of(state, subject, request)
        is_import = state.mode(subject) == IMPORT
        normalize = (normalize or bool(state.config(subject).normalize)) and not is_import
        versions = decisions.candidates(versions, request, sent)
        references = set(sent.references)
        candidates = [each for each in versions if set(each.content.references) == references]
        for each in candidates:
            if each.content.text == sent.text:  # matches even if the schema no longer parses
                return each.content, each
        try:
            parsed = await self.parser.parse(state, subject, sent)
        except RegistryError as error:
            # Records may carry the id of any schema that the old registry accepted.
            is_schema = sent.type in SCHEMA_TYPES and sent.text.strip()
            if is_import and is_schema and error.code is Code.INVALID_SCHEMA:
                return sent, None
            raise
        text = await self.parser.text(parsed, normalize=normalize)
        content = replace(sent, text=text)
        if normalize:
            content = replace(content, references=tuple(sorted(set(sent.references))))
        elif is_import and not request.is_descriptor:
            content = sent  # reformatting would change the GUID, which messages may refer to
        for each in candidates:
            if each.content.text == text:
                return content, each
        equivalent = partial(
            self._equivalent, state, parsed, normalize=normalize, same_indexes=same_indexes
        )
        known = await equivalent(candidates, resolved=False)
        # A generated Avro class has the referenced types written out. This is tried last, so that
        # each form keeps its own id in a subject that holds both.
        if known is None and sent.type == "AVRO" and not references:
            referring = [each for each in versions if each.content.references]
            known = await equivalent(referring, resolved=True)
        return content, known

    async def _equivalent(
        self,
        state: State,
        parsed: Parsed,
        candidates: list[Version],
        *,
        normalize: bool,
        same_indexes: bool,
        resolved: bool,
    ) -> Version | None:
        """Return the first of ``candidates`` that has the same schema in another text.

        With ``resolved``, the candidates are compared with their referenced types written out.
        """
        parser = self.parser

        async def matches(version: Version, *, rounded: bool) -> bool:
            wanted = await parser.fingerprint(parsed, normalize=normalize, rounded=rounded)
            if not await parser.has_fingerprint(
                state, version, wanted, normalize=normalize, resolved=resolved
            ):
                return False
            if same_indexes and not normalize:
                return await parser.has_message_indexes(state, version, parsed)
            return True

        for each in candidates:
            if await matches(each, rounded=False):
                return each
        # Earlier releases stored long numbers rounded. Their clients must still find those ids.
        for each in candidates:
            may_be_rounded = each.content.type != "PROTOBUF" and not each.exact_numbers
            if may_be_rounded and await matches(each, rounded=True):
                return each
        return None

    async def _compare(
        self, state: State, subject: str, content: Content, versions: list[Version]
    ) -> list[str]:
        level = state.config(subject).compatibility_level or ""
        strict = decisions.is_checked_strictly(state, subject, content)
        parsed = await self.parser.parse(state, subject, content, strict=strict)
        for each in versions:
            if reasons := await self.parser.compare(state, level, parsed, each):
                return reasons
        return []
