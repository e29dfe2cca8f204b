"""A copy from a backup to a cluster, which also replaces a lost cluster.

A *whole restore* selects all topics and groups, and goes to another cluster than the backup's own.
Only it brings the stored items, and only after the records and ACLs, so that no client logs in
early. It leaves a mark in the cluster for each finished part. A repeated restore skips the marked
items, which may have been deleted since.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from kavka.client.admin.acls import Acl
from kavka.client.copy import stored
from kavka.client.copy.cluster import ClusterSide
from kavka.client.copy.copier import Copier
from kavka.client.copy.lineage import Lineage, lineage_of, mark
from kavka.client.copy.model import CopyError, GroupState
from kavka.client.copy.options import Options
from kavka.client.copy.partition import Pair
from kavka.client.copy.restore import SnapshotSide
from kavka.client.copy.stored import KEY_OPTION, Item
from kavka.client.copy.stored_access import Reading, is_denial
from kavka.protocol.errors import KafkaError
from kavka.protocol.messages.k30012_append_schemas import TOPIC as SCHEMAS_TOPIC
from kavka.protocol.messages.k30018_read_stored_data import (
    BROKERS,
    CONSOLE,
    DELEGATION_TOKENS,
    USERS,
    takeover_mark,
)
from kavka.protocol.messages.k30019_restore_stored_data import ItemResult, Outcome
from kavka.protocol.topics import INTERNAL_TOPICS, TopicPartition

_SCHEMAS: Final = TopicPartition(SCHEMAS_TOPIC, 0)
_API_TOKENS: Final = f"{CONSOLE}logins"
_CREDENTIALS: Final = (USERS, DELEGATION_TOKENS, _API_TOKENS)
_TOKEN_ID_CHARACTERS: Final = 16


class RestoreRun(Copier):
    """One run of ``kavka copy`` from a directory to a cluster."""

    def __init__(self, source: SnapshotSide, target: ClusterSide, options: Options) -> None:
        super().__init__(source, target, options)
        self._backup, self._cluster = source, target
        self._manifest = source.store.manifest
        assert self._manifest.latest is not None
        self._latest = self._manifest.latest
        self._lineage: Lineage | None = None
        self._is_origin = False  # whether the target is the backup's own cluster
        self._secrets: list[Item] | None = None  # if the user has named a key
        self._with_secrets: Reading | None = None  # the target's, if there are some to restore
        self._restored: Mapping[TopicPartition, Pair] = {}  # in the current pass

    async def _pass(self) -> None:
        if self._lineage is None:
            lineage = await lineage_of(self._cluster)
            self._is_origin = lineage.is_origin_of(self._manifest)
            await self._refuse_early(lineage)
            self._lineage = lineage
        await super()._pass()
        if self._options.mode == "verify":
            if self._selects_all() and self._backup.snapshot.stored.items:
                self.report.not_compared.append(stored.DESCRIPTION)
            return
        if not self._is_whole():
            self._note_partial()
        elif self._temporary is None:  # otherwise another pass follows
            with self._isolated(stored.SUBJECT):
                await self._restore_stored(self._lineage)

    def _is_restore_in_place(self) -> bool:
        return self._is_origin

    def _selects_all(self) -> bool:
        options, snapshot = self._options, self._backup.snapshot
        if options.topic_patterns or options.group_patterns or options.new_name:
            return False
        groups = (name for name, each in snapshot.groups.items() if each.offsets)
        has_all_topics = all(map(options.topics, self._backup.generations))
        return has_all_topics and all(map(options.groups, groups))

    def _is_whole(self) -> bool:
        return self._selects_all() and not self._is_origin

    def _takes_registry_over(self) -> bool:
        return self._is_whole() and self._lineage is not None and self._lineage.reading is not None

    def _note_partial(self) -> None:
        if self._backup.snapshot.stored.items and not self._options.topic_patterns:
            self._note(
                f"{stored.SUBJECT}, which come only with a restore of everything into a new "
                "cluster."
            )

    # -- refusals ---------------------------------------------------------------------------

    async def _refuse_early(self, lineage: Lineage) -> None:
        """Raise CopyError before anything is written, if the restore cannot do what is asked."""
        principal = lineage.reading.restricted_principal if lineage.reading else ""
        if principal and self._wants_access() and self._options.mode != "verify":
            theirs = await self._cluster.access()
            _require_admitted(principal, self._backup.snapshot.access.acls or [], theirs.acls or [])
        cipher, sealed = self._options.cipher, self._latest.stored.sealed
        if cipher is not None and not self._selects_all():
            raise CopyError(f"{KEY_OPTION} needs a restore of all topics and groups")
        if cipher is None or self._is_origin:
            return
        # Always from the latest snapshot, or an earlier one would bring back what was revoked.
        current = set(self._latest.stored.secrets)
        secrets = stored.unseal(cipher, sealed) if sealed else []
        self._secrets = [each for each in secrets if each.withheld() in current]
        if not self._secrets:
            return
        try:
            self._with_secrets = await self._cluster.stored.read(with_secrets=True)
            if self._with_secrets is None:
                raise CopyError("To restore users and other secrets, the target needs Kavka 2.0")
        except KafkaError as error:
            if is_denial(error):
                raise CopyError(f"{KEY_OPTION}: {error}") from None
            raise

    # -- stored items -----------------------------------------------------------------------

    async def _copy_groups(
        self, groups: Mapping[str, GroupState | Exception], pairs: Mapping[TopicPartition, Pair]
    ) -> None:
        self._restored = pairs
        await super()._copy_groups(groups, pairs)

    async def _restore_stored(self, lineage: Lineage) -> None:
        snapshot, report = self._backup.snapshot, self.report
        has_failed = bool(report.errors)
        settings = [each for each in snapshot.stored.items if not each.fingerprint]
        report.not_copied += snapshot.stored.notes
        self._note_absent_secrets(lineage)
        if any(each.startswith(f"{stored.SUBJECT}: ") for each in snapshot.errors):
            report.add_lost(f"{stored.SUBJECT} that snapshot {snapshot.id} failed to copy.")
        if lineage.reading is None:
            if settings:
                report.add_lost(
                    f"Settings ({stored.summary(settings)}), which need Kavka 2.0 and "
                    "DescribeConfigs on the target cluster."
                )
            return
        self._note_deleted_credentials(self._with_secrets or lineage.reading)
        if self._options.mode == "dry-run":
            report.stored = stored.counts([*settings, *(self._secrets or ())])
            return
        if schemas := self._restored.get(_SCHEMAS):
            topic_id = self._cluster.described_ids[SCHEMAS_TOPIC] or ""
            await self._mark(takeover_mark(topic_id, schemas.source.extent.stable))
        for name, items in (
            (mark("settings", snapshot), settings),
            (mark("secrets", self._latest), self._secrets),
        ):
            if items is not None and name not in lineage.reading.marks and await self._add(items):
                await self._mark(name)
        has_all_topics = {tp.topic for tp in self._restored} >= self._backup.generations.keys()
        records = mark("records", self._latest)
        if has_failed or records in lineage.reading.marks:
            return
        if has_all_topics and self._backup.is_complete_state:
            await self._mark(records)
        else:
            self._note("Part of the latest snapshot. Backups of the target need a new directory.")

    def _note_absent_secrets(self, lineage: Lineage) -> None:
        latest, report = self._latest.stored, self.report
        if self._secrets is None and latest.sealed:
            if lineage.reading and mark("secrets", self._latest) in lineage.reading.marks:
                return
            secrets = f"Secrets ({stored.summary(latest.secrets)})"
            report.absent_secrets = f"{secrets}. To add them, restore again with {KEY_OPTION} FILE."
            self._note(f"{secrets}. Without them, backups of the target need a new directory.")
            return
        known = {each.withheld() for each in self._secrets or ()}
        if absent := [each for each in latest.secrets if each not in known]:
            secrets = f"Secrets ({stored.summary(absent)})"
            report.absent_secrets = f"{secrets}. Create them again."
            self._note(f"{secrets}, which no backup run has read with {KEY_OPTION}.")

    def _note_deleted_credentials(self, target: Reading) -> None:
        """Note the users and tokens that the restore of an earlier snapshot may have left."""
        latest = self._latest.stored
        restores = {each for each in target.marks if each.startswith("secrets-")}
        needs_key = self._secrets is None and latest.sealed
        if needs_key or restores <= {mark("secrets", self._latest)}:
            return
        listed = set(latest.secrets)
        names = {(each.kind, each.name) for each in self._secrets or ()}
        extra = [
            each
            for each in target.items
            if each.kind in _CREDENTIALS
            and each.withheld() not in listed
            and (each.kind, each.name) not in names
        ]
        if extra:
            shown = ", ".join(sorted(_shown_name(each) for each in extra if each.name))
            self._note(
                "Deletions of users and tokens: the target keeps some that the backup lacks "
                f"({stored.summary(extra)}){shown and f': {shown}'}. Review them with kavka users "
                "list and kavka tokens list."
            )

    async def _mark(self, name: str) -> None:
        for result in await self._cluster.stored.mark(name):
            if result.outcome != Outcome.STORED:
                raise CopyError(result.message)

    async def _add(self, items: list[Item]) -> bool:
        """Add items and report the outcome. Return False if some were refused."""
        settings = [each for each in items if each.kind == BROKERS]
        others = [each for each in items if each.kind != BROKERS]
        results = await self._add_settings(settings)
        results += zip(others, await self._cluster.stored.add(others), strict=True)
        added = (item for item, result in results if result.outcome == Outcome.STORED)
        for label, count in stored.counts(added).items():
            self.report.stored[label] = self.report.stored.get(label, 0) + count

        def messages(outcome: Outcome) -> list[str]:
            return [result.message for _, result in results if result.outcome == outcome]

        if kept := dict.fromkeys(messages(Outcome.KEPT)):
            self._note(f"The target keeps its own {', '.join(kept)}.")
        if unusable := messages(Outcome.UNUSABLE):
            self._note(f"Tokens that no longer work: {'; '.join(unusable)}. Issue new ones.")
        for message in messages(Outcome.REFUSED):
            self.report.add_lost(f"{message.rstrip('.')}.")
        is_accepted = not self._options.fails_on_loss
        return is_accepted or not messages(Outcome.REFUSED)

    async def _add_settings(self, settings: list[Item]) -> list[tuple[Item, ItemResult]]:
        """Add the brokers' settings, each at its own broker."""
        if not settings:
            return []
        own = (await self._cluster.topic_ids()).keys() - INTERNAL_TOPICS - {SCHEMAS_TOPIC}
        if others := sorted(own - self._backup.generations.keys()):
            message = (
                f"The broker settings {_keys(settings)}, since they would also apply to the "
                f"target's own topics, such as {others[0]}. If those are not needed, delete them "
                "and restore again. Otherwise set what you need with kavka configs"
            )
            refusal = ItemResult(outcome=Outcome.REFUSED, message=message)
            return [(each, refusal) for each in settings]
        nodes = await self._cluster.stored.nodes()
        names = sorted({each.name for each in settings})  # the defaults come first
        results = []
        for name in names:
            items = [each for each in settings if each.name == name]
            if not name:
                results += await self._add_in_any_order(items, None)
            elif (node := _heir(name, names, nodes)) is not None:
                renamed = [Item(BROKERS, str(node), each.key, each.value) for each in items]
                results += await self._add_in_any_order(renamed, node)
            else:
                self._note(f"The settings {_keys(items)} of broker {name}, which the target lacks.")
        return results

    async def _add_in_any_order(
        self, items: list[Item], node: int | None
    ) -> list[tuple[Item, ItemResult]]:
        """Add settings, of which some may be valid only after others."""
        results: dict[Item, ItemResult] = {}
        while True:
            results.update(zip(items, await self._cluster.stored.add(items, node), strict=True))
            refused = [each for each in items if results[each].outcome == Outcome.REFUSED]
            if len(refused) in (0, len(items)):
                return list(results.items())
            items = refused


def _shown_name(item: Item) -> str:
    return item.name[:_TOKEN_ID_CHARACTERS] if item.kind == _API_TOKENS else item.name


def _keys(items: Iterable[Item]) -> str:
    return ", ".join(sorted({each.key for each in items}))


def _heir(name: str, names: list[str], nodes: list[int]) -> int | None:
    """Return the broker that gets the settings of broker ``name``. A single one may have any id."""
    if len(nodes) == 1 and list(filter(None, names)) == [name]:
        return nodes[0]
    return next((node for node in nodes if str(node) == name), None)


def _require_admitted(principal: str, acls: list[Acl], present: list[Acl]) -> None:
    """Raise CopyError if new ACLs might end a user's right to alter the cluster, and so ACLs."""

    def applies(acl: Acl, permission: str) -> bool:
        is_for_user = acl.principal in (principal, "User:*")
        is_about_altering = acl.resource == "CLUSTER" and acl.operation in ("ALTER", "ALL")
        return is_for_user and is_about_altering and acl.permission == permission

    new = [each for each in set(acls).difference(present) if each.resource == "CLUSTER"]
    is_denied = any(applies(each, "DENY") for each in new)
    # Without an ACL of its own, the user has relied on allow.everyone.if.no.acl.found.
    is_allowed = any(applies(each, "ALLOW") for each in present) or any(
        applies(each, "ALLOW") and each.host == "*" for each in new
    )
    if is_denied or (new and not is_allowed):
        raise CopyError(
            f"The backup's ACLs could lock out {principal}. Restore as a member of super.users, or "
            "pass --no-acls"
        )
