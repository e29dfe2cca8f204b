"""The topics and groups that a source hides from its user, and the restores that lack them."""

from typing import Final

from kavka.client.connection import RETRIABLE_ERRORS
from kavka.client.copy.backup import BackupSide
from kavka.client.copy.cluster import ClusterSide
from kavka.client.copy.model import Selector, Side
from kavka.client.copy.options import Options
from kavka.client.copy.report import Report
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import INTERNAL_TOPICS, topic_name_problem

# The subjects of errors. Snapshots store them, so they must not change.
ACCESS: Final = "ACLs and quotas"
GROUP: Final = "Group"
_TOPICS: Final = "Unseen topics"
_GROUPS: Final = "Unseen groups"

_ANY_NAME: Final = "kavka-copy-permission-check"  # only an ACL for all names covers it
_NAMES_SHOWN: Final = 5


class Omissions:
    """The data that one run cannot get from its source, which is a cluster or a snapshot."""

    def __init__(self, source: Side, options: Options) -> None:
        self._source, self._options = source, options
        self._unseen: list[str] | None = None  # errors, once the source has been asked

    async def report_unseen(self, report: Report) -> None:
        """Fail if all topics are wanted, but the source's user may not see them all."""
        options, source = self._options, self._source
        if options.topic_patterns or not isinstance(source, ClusterSide):
            return
        if self._unseen is None:  # not in each pass, since the source logs every denial
            groups = None if options.group_patterns else options.groups
            self._unseen = await _find_unseen(source, options.topics, groups)
        report.errors += self._unseen

    def forget_unseen(self) -> None:
        """Make :meth:`report_unseen` ask the source again."""
        self._unseen = None

    def report_snapshot_errors(self, report: Report, *, wants_access: bool) -> None:
        """Repeat the errors of the run that wrote the source, as losses if they matter now."""
        options, source = self._options, self._source
        if not isinstance(source, BackupSide):
            return
        for error in source.snapshot.errors:
            text = f"Snapshot {source.snapshot.id} had an error: {error}"
            if _affects_restore(
                error,
                options.groups,
                names_topics=bool(options.topic_patterns),
                names_groups=bool(options.group_patterns),
                wants_access=wants_access,
            ):
                report.add_lost(text)
            elif text not in report.warnings:
                report.warnings.append(text)


async def _find_unseen(source: ClusterSide, topics: Selector, groups: Selector | None) -> list[str]:
    """Return errors if the source would not list some wanted topics or groups.

    A broker denies a name whether or not it exists. So this asks for an arbitrary name, and for
    each that has ACLs of its own. ``groups`` is None if the user has named the groups.
    """
    names, lists_all_groups = {_ANY_NAME}, True
    try:
        names |= {each.name for each in await source.acls() if each.resource == "TOPIC"}
    except KafkaError as error:
        if error.code is ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
            lists_all_groups = False  # both need Describe on the cluster
        elif error.code in RETRIABLE_ERRORS:
            raise
        else:
            return []  # it has no authorizer
    valid = (each for each in names - INTERNAL_TOPICS if not topic_name_problem(each))
    absent = await source.absent(filter(topics, valid))
    denied = sorted(name for name, reason in absent.items() if reason == "denied")
    errors = []
    if _ANY_NAME in denied:
        errors.append(
            f"{_TOPICS}: the source's user may not see all topics, so some may be missing. Give "
            "it Describe on all topics, or select topics with --topic."
        )
    elif denied:
        errors.append(
            f"{_TOPICS}: ACLs hide {len(denied)} names or prefixes from the source's user, such "
            f"as {', '.join(denied[:_NAMES_SHOWN])}. Grant access to those topics, or leave them "
            "out with --exclude-topic."
        )
    needs_groups = groups is not None and groups(_ANY_NAME)
    if needs_groups and not lists_all_groups and await source.denies_group(_ANY_NAME):
        errors.append(
            f"{_GROUPS}: the source's user may not see all groups, so some may be missing. Give "
            "it Describe on the cluster and on all groups, or select groups with --group."
        )
    return errors


def _affects_restore(
    error: str, groups: Selector, *, names_topics: bool, names_groups: bool, wants_access: bool
) -> bool:
    """Return whether a restore lacks something because its snapshot's run had this error.

    A failed topic and damage are not judged here, since the backup records them apart.
    """
    if error.startswith(f"{GROUP} "):
        return groups(error.removeprefix(f"{GROUP} ").partition(": ")[0])
    subject = error.partition(": ")[0]
    cases = {ACCESS: wants_access, _TOPICS: not names_topics, _GROUPS: not names_groups}
    return cases.get(subject, False)
