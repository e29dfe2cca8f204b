"""The copy of groups' offsets, which leaves a group alone that is in use on the target."""

from collections.abc import Callable, Collection, Mapping

from kavka.client.copy.model import Commit, CopyError, GroupState, Side
from kavka.client.copy.options import Options
from kavka.client.copy.partition import Pair
from kavka.client.copy.report import Report
from kavka.protocol.topics import TopicPartition


class GroupCopier:
    """The groups of one run. With ``rewinds``, it also moves the target's offsets back."""

    def __init__(self, source: Side, target: Side, options: Options, *, rewinds: bool) -> None:
        self._source, self._target, self._options = source, target, options
        self._rewinds = rewinds
        self._committed: dict[str, dict[TopicPartition, Commit]] = {}  # by this run

    async def topics_in_use(
        self, ours: Mapping[str, GroupState | Exception], renamed: Callable[[str], str]
    ) -> set[str]:
        """Return the target's topics that have a group which is active or further ahead there."""
        topics: set[str] = set()
        if self._target.is_backup or self._source.is_backup or self._options.mode == "verify":
            return topics
        for name, group in (await self._target.groups(lambda _: True)).items():
            if isinstance(group, Exception):
                raise group
            source, written = ours.get(name), self._committed.get(name, {})
            if not isinstance(source, GroupState):
                source = GroupState(False, {})
            originals = {
                tp._replace(topic=renamed(tp.topic)): tp
                for tp in source.offsets
                if not self._options.new_name or self._options.topics(tp.topic)
            }
            for tp, commit in group.offsets.items():
                copied = source.offset_for(originals[tp], commit.offset) if tp in originals else -1
                is_ahead = commit.offset > copied and commit != written.get(tp)
                if group.is_active or is_ahead:
                    topics.add(tp.topic)
        return topics

    async def copy(
        self,
        name: str,
        group: GroupState,
        found: GroupState | None,
        pairs: Mapping[TopicPartition, Pair],
        report: Report,
    ) -> None:
        """Copy or compare a group's offsets in ``pairs``. ``found`` is the target's group."""
        _require_readable(group, pairs.keys())
        if missing := sorted(tp for tp in group.without_offset if tp in pairs):
            report.add_not_copied(
                f"Group {name}: start offsets, because the source has none in {len(missing)} of "
                f"its partitions, such as {missing[0]}. If the group has read them, their share "
                "coordinator is unavailable: copy again, or the group may skip records."
            )
        wanted = self._target_offsets(name, group, found, pairs, report)
        if not wanted:
            return
        if found:
            _require_readable(found, wanted.keys())
        if found and found.is_active and self._options.mode != "verify":
            raise CopyError(
                "it is active on the target. Stop its consumers there and copy again, or leave it "
                "out with --exclude-group"
            )
        theirs = found.offsets if found else {}
        changes = {tp: each for tp, each in wanted.items() if theirs.get(tp) != each}
        for tp, commit in sorted(changes.items()):
            self._require_changeable(name, tp, commit, theirs.get(tp))
        if changes and self._options.mode == "copy":
            await self._target.put_group(name, GroupState(group.is_share, changes))
        self._committed[name] = wanted
        report.groups.append(name)

    def _target_offsets(
        self,
        name: str,
        group: GroupState,
        found: GroupState | None,
        pairs: Mapping[TopicPartition, Pair],
        report: Report,
    ) -> dict[TopicPartition, Commit]:
        """Return a group's offsets in the copied partitions, none beyond the copied records."""
        earlier = found.offsets if found else {}
        wanted = {}
        is_lowered = False
        has_backlog = False
        for tp, commit in group.offsets.items():
            if not (pair := pairs.get(tp)):
                continue
            offset = group.offset_for(tp, earlier.get(pair.target.tp, commit).offset)
            end = pair.source.extent.stable
            is_lowered |= offset > end
            has_backlog |= offset < end
            wanted[pair.target.tp] = (
                Commit(end) if offset > end else Commit(offset, commit.metadata)
            )
        if is_lowered:
            report.add_not_copied(
                f"Group {name}: offsets beyond the copied records. It resumes at their end."
            )
        if group.is_share and has_backlog and not self._target.is_backup:
            report.add_not_copied(
                f"Group {name}: the acknowledgements above its start offsets, so some finished "
                "records may be delivered again. None are if the group had no lag at the source."
            )
        return wanted

    def _require_changeable(
        self, group: str, tp: TopicPartition, commit: Commit, old: Commit | None
    ) -> None:
        """Raise CopyError unless this run may replace the target's offset ``old``."""
        difference = (
            f"its offset in {tp} is {commit.offset} at the source, and "
            f"{old.offset if old else 'missing'} on the target"
        )
        if self._options.mode == "verify":
            raise CopyError(difference)
        written = self._committed.get(group, {})
        is_ahead = old is not None and old.offset > commit.offset and old != written.get(tp)
        if is_ahead and not self._rewinds:
            raise CopyError(
                f"{difference}. To move it back, delete its offsets on the target and copy "
                "again. Otherwise leave it out with --exclude-group"
            )


def _require_readable(group: GroupState, tps: Collection[TopicPartition]) -> None:
    """Raise the error of a partition whose offset is unknown, lest it count as having none."""
    for tp, error in group.unreadable.items():
        if tp in tps:
            raise error
