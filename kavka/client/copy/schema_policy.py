"""The handling of schemas in a copy: include them, compare them, or note their absence."""

from typing import Final

from kavka.client.consumer.batches import Fetched
from kavka.client.copy.concurrency import for_each
from kavka.client.copy.model import FAILURES, CopyError, Side, TopicState, or_raise
from kavka.client.copy.options import Options
from kavka.client.copy.partition import Pair
from kavka.client.copy.report import Report
from kavka.client.copy.schemas import Catalog, MissingSchemas, begins_with_id
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30012_append_schemas import TOPIC as SCHEMAS_TOPIC
from kavka.protocol.topics import TopicPartition

_DENIED: Final = f"Schemas, because the source's user may not read {SCHEMAS_TOPIC}."
_OUTDATED: Final = (
    f"New schemas, because the source's user may no longer read {SCHEMAS_TOPIC}. Give it Read "
    f"there, or pass --exclude-topic {SCHEMAS_TOPIC}."
)
_UNSELECTED: Final = f"Schemas. To copy them, select the topic {SCHEMAS_TOPIC}."


class SchemaPolicy:
    """One run's decisions about schemas. Each pass calls :meth:`begin_pass` first."""

    def __init__(self, source: Side, target: Side, options: Options) -> None:
        self._source, self._target, self._options = source, target, options
        self._catalogs = Catalog(source), Catalog(target)
        self._is_read_denied: bool | None = None  # None until the source has been asked
        self._begin_with_id: dict[str, bool] = {}  # by topic, if the source shows no schemas
        # The state of the current pass.
        self._source_topic: TopicState | Exception | None = None  # even if not selected
        self._missing = MissingSchemas()

    async def begin_pass(
        self, schemas: TopicState | Exception | None, report: Report
    ) -> dict[str, TopicState | Exception]:
        """Take the source's ``_schemas``, and return the topics to copy besides the selected."""
        self._source_topic, self._missing = schemas, MissingSchemas()
        if schemas is None or self._options.topics(SCHEMAS_TOPIC):
            return {}
        is_wanted = self._target.is_backup and not self._options.excludes_schemas
        if _is_denied(schemas) or (is_wanted and await self._denies_fetch(schemas)):
            if is_wanted and await self._target.topics(SCHEMAS_TOPIC.__eq__):
                report.add_lost(_OUTDATED)  # a restore would trust the backup's schemas
            else:
                report.add_not_copied(_DENIED)
        elif is_wanted:
            return {SCHEMAS_TOPIC: schemas}
        elif self._target.is_backup:  # a cluster may have them, which the comparison shows
            report.add_not_copied(_UNSELECTED)
        return {}

    async def _denies_fetch(self, schemas: TopicState | Exception) -> bool:
        """Return whether the source's user may describe ``_schemas``, but not read it."""
        if self._is_read_denied is None and isinstance(schemas, TopicState):
            tp, extent = TopicPartition(SCHEMAS_TOPIC, 0), schemas.partitions[0]
            if extent.start == extent.stable:
                return False
            try:
                await self._source.read(tp, extent.start, extent.stable, 1)
                self._is_read_denied = False
            except FAILURES as error:  # the copy of the topic reports any other failure
                self._is_read_denied = _is_denied(error)
        return bool(self._is_read_denied)

    @property
    def compared_topics(self) -> list[str]:
        """The topics of the target that :meth:`compare` needs in this pass."""
        is_compared = self._source_topic is not None and not self._target.is_backup
        return [SCHEMAS_TOPIC] if is_compared else []

    def yields_to_own_registry(self, topic: str) -> bool:
        """Return whether a topic is ``_schemas``, and restored only because the backup has it."""
        is_restore = self._source.is_backup and not self._target.is_backup
        return topic == SCHEMAS_TOPIC and is_restore and not self._options.topic_patterns

    async def compare(self, theirs: TopicState | Exception | None, report: Report) -> None:
        """Find the schemas that a target cluster lacks. A user who may not read them sees none."""
        if not self.compared_topics:
            return
        for catalog, topic in zip(self._catalogs, (self._source_topic, theirs), strict=True):
            try:
                await catalog.update(or_raise(topic))
            except KafkaError as error:
                if error.code is not ErrorCode.TOPIC_AUTHORIZATION_FAILED:
                    raise
                await catalog.update(None)
                if catalog is self._catalogs[0]:
                    report.add_not_copied(_DENIED)
        self._missing = MissingSchemas(*(c.versions.values() for c in self._catalogs))
        if self._missing and not self._options.topics(SCHEMAS_TOPIC):
            report.add_not_copied(_UNSELECTED)

    async def require(self, name: str, pairs: list[Pair], report: Report) -> None:
        """Refuse or report a topic whose new records use a schema that the target lacks."""
        if not self._missing:
            return
        used: set[str] = set()

        async def search(pair: Pair) -> None:
            copied = 0 if self._options.mode == "verify" else pair.target.extent.end
            start = max(copied, pair.source.extent.start)
            if used:
                return
            if (found := await self._missing.first_used(pair.source, start)) is not None:
                used.add(str(found))

        await for_each(pairs, search)
        if not used:
            return
        problem = f"its records use schemas that the target lacks, such as id {min(used)}"
        if not self._options.refuses_loss:
            report.add_lost(f"{name}: {problem}.")
            return
        raise CopyError(
            f"{problem}, so they would be decoded wrongly or not at all. If the target has no "
            f"schemas, add --topic {SCHEMAS_TOPIC}. Otherwise import them into its registry with "
            "their ids. To copy the records anyway, pass --allow-loss"
        )

    def sample(self, topic: str, fetched: Fetched) -> None:
        """Remember for :meth:`note_hidden` whether a topic's first read seems to use a schema."""
        if self._source_topic is None and topic not in self._begin_with_id:
            self._begin_with_id[topic] = begins_with_id(fetched)

    async def note_hidden(self, report: Report) -> None:
        """Ask only if records seem to use schemas, since the source logs every denial."""
        if self._source_topic is not None or not any(self._begin_with_id.values()):
            return
        if self._is_read_denied is None:
            absent = await self._source.absent([SCHEMAS_TOPIC])
            self._is_read_denied = absent.get(SCHEMAS_TOPIC) == "denied"
        if self._is_read_denied:
            report.add_not_copied(_DENIED)


def _is_denied(topic: TopicState | Exception) -> bool:
    return isinstance(topic, KafkaError) and topic.code is ErrorCode.TOPIC_AUTHORIZATION_FAILED
