"""Topic definitions as a list in CSV, JSON or YAML, for copying topics between clusters."""

import csv
import io
import re
from typing import Annotated, Any, Final, Literal

import msgspec
import yaml

from kavka.client.admin.configs import ConfigResource, describe_configs
from kavka.client.admin.topics import list_topics
from kavka.client.connection import ClusterClient
from kavka.client.csv_cells import as_cell, json_cell
from kavka.client.csv_tables import Layout, Table, TableError, Warn, whole_number
from kavka.config import text_files
from kavka.config.min_isr import MIN_ISR, effective_min_isr
from kavka.config.topic import TOPIC_OPTIONS
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.topics import topic_name_problem
from kavka.runtime.json_input import decode_json
from kavka.runtime.texts import tr

Format = Literal["csv", "json", "yaml"]

_OVERRIDE: Final = "DYNAMIC_TOPIC_CONFIG"
_RETENTION: Final = "retention.ms"
_FLUSH: Final = "flush.messages"
_FIELD: Final = re.compile(r" - at `\$\.?(.*)`")
_YAML_START: Final = re.compile(r"(?:#.*+\s*+)*+(?:-|---)\s")  # after any comments
_YAML_NODES_MAX: Final = 300_000  # enough for 10,000 topics with seven configs each
_YAML_NULLS: Final = ("", "~", "null")
_SUM_LABEL: Final = re.compile(r"(sub|grand)?[._-]?totals?|sum(me)?|gesamt|totale", re.IGNORECASE)


class TopicDefinition(msgspec.Struct, forbid_unknown_fields=True):
    """A topic's entry in an exported or imported topic list.

    The config fields hold only overrides, so that an imported topic inherits what the exported one
    did. ``configs`` has those that no other field represents. In an export, the config fields are
    null if the user may not read the topic's configs.
    """

    name: str
    partitions: Annotated[int, msgspec.Meta(ge=1, le=2**31 - 1)] | None = None
    replicas: Annotated[int, msgspec.Meta(ge=1, le=2**15 - 1)] | None = None
    retention_ms: Annotated[int, msgspec.Meta(ge=-1)] | None = None
    synchronous_replication: bool | None = None
    synchronous_flush: bool | None = None
    configs: dict[str, str] | None = None


_LAYOUT: Final = Layout(TopicDefinition.__struct_fields__, required=("name",))
_NUMBER_COLUMNS: Final = ("partitions", "replicas", "retention_ms")


def replicates_synchronously(replicas: int, min_isr: int | None) -> bool:
    """Return whether a topic has several replicas and ``acks=all`` writes need all of them."""
    return replicas > 1 and effective_min_isr(min_isr, replicas) == replicas


async def topic_definitions(cluster: ClusterClient) -> list[TopicDefinition]:
    """Return the definitions of all topics except the internal ones."""
    topics = [each for each in await list_topics(cluster) if not each.internal]
    described = await describe_configs(cluster, ConfigResource.TOPIC, [t.name for t in topics])
    found = []
    for topic in topics:
        each = TopicDefinition(topic.name, len(topic.partitions), topic.replication_factor)
        settings = described[topic.name]
        if not isinstance(settings, KafkaError):
            overrides = {one.name: one.value or "" for one in settings if one.source == _OVERRIDE}
            _set_overrides(each, overrides)
        elif settings.code != ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            if settings.code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                continue  # deleted since it was listed
            raise settings
        found.append(each)
    return found


def _set_overrides(topic: TopicDefinition, configs: dict[str, str]) -> None:
    """Move the overrides that have a field of their own there, and keep the rest as ``configs``."""
    if _RETENTION in configs:
        topic.retention_ms = int(configs.pop(_RETENTION))
    is_replicated = topic.replicas != 1
    topic.synchronous_replication = is_replicated and configs.get(MIN_ISR) == str(topic.replicas)
    if topic.synchronous_replication:
        del configs[MIN_ISR]
    topic.synchronous_flush = configs.get(_FLUSH) == "1"
    if topic.synchronous_flush:
        del configs[_FLUSH]
    topic.configs = configs


def encode_topics(topics: list[TopicDefinition], format: Format) -> bytes:
    """Return the content of a topic list file."""
    if format == "json":
        return msgspec.json.format(msgspec.json.encode(topics)) + b"\n"
    rows = [msgspec.structs.asdict(each) for each in topics]
    if format == "yaml":
        # JSON values are valid YAML, and quoting keeps a name such as "no" or "1e3" a string.
        items = ("\n  ".join(f"{k}: {_json(v)}" for k, v in row.items()) for row in rows)
        return ("".join(f"- {item}\n" for item in items) or "[]\n").encode()
    out = io.StringIO(newline="")
    writer = csv.writer(out)
    writer.writerow(TopicDefinition.__struct_fields__)
    for name, *values in (row.values() for row in rows):
        cells = ("" if value in (None, {}) else json_cell(_json(value)) for value in values)
        writer.writerow((as_cell(name), *cells))
    return out.getvalue().encode()


def _json(value: object) -> str:
    return msgspec.json.format(msgspec.json.encode(value), indent=0).decode()


def decode_topics(data: bytes, warn: Warn = lambda _: None) -> list[TopicDefinition]:
    """Parse a topic list in any format. Raises ValueError with a message for the user.

    ``warn`` is told which parts of a CSV file are ignored.
    """
    try:
        text = text_files.decode(data)
    except text_files.TextError:
        raise ValueError(tr("The topic list is not UTF-8 text. Save the file as UTF-8")) from None
    start = text.lstrip()
    if _YAML_START.match(start):
        topics = _from_yaml(text)
    elif start.startswith(("[", "{")):
        entries = decode_json(start, list[msgspec.Raw])
        topics = text_files.json_entries(entries, TopicDefinition)
    else:
        topics = _from_table(Table(io.StringIO(text, newline=""), _LAYOUT, warn))
    if not topics:
        raise ValueError(tr("The file lists no topics"))
    seen = set()
    for each in topics:
        if problem := topic_name_problem(each.name):
            raise ValueError(tr("Topic %(name)s: %(reason)s", name=each.name, reason=problem))
        if each.name in seen:
            raise ValueError(tr("Topic %(name)s is listed twice", name=each.name))
        seen.add(each.name)
    return topics


class _TextLoader(yaml.BaseLoader):
    """YAML loader that leaves each value as text, so that names such as ``no`` and ``010`` stay."""

    _count = 0

    def compose_node(self, parent: yaml.Node | None, index: yaml.Node | int | None) -> yaml.Node:
        self._count += 1
        if self._count > _YAML_NODES_MAX:
            raise ValueError(tr("This list is too long for YAML. Use CSV or JSON"))
        if self.check_event(yaml.AliasEvent):  # aliases can multiply the size of a file
            raise ValueError(tr("YAML aliases are not supported. Write out their values"))
        return super().compose_node(parent, index)


def _from_yaml(text: str) -> list[TopicDefinition]:
    try:
        entries = msgspec.convert(yaml.load(text, _TextLoader), list[dict[str, Any]])
    except (yaml.YAMLError, msgspec.ValidationError, RecursionError) as error:
        reason = " ".join(str(error).split())
        raise ValueError(tr("This is no YAML list of topics: %(reason)s", reason=reason)) from None
    topics = []
    for number, entry in enumerate(entries, 1):
        fields = {k: v for k, v in entry.items() if k == "name" or v not in _YAML_NULLS}
        try:
            topics.append(msgspec.convert(fields, TopicDefinition, strict=False))
        except msgspec.ValidationError as error:
            reason = _FIELD.sub(r" (\1)", str(error))
            message = tr("Entry %(number)s: %(reason)s", number=number, reason=reason)
            raise ValueError(message) from None
    return topics


def _from_table(table: Table) -> list[TopicDefinition]:
    if not table.columns:
        choices = ", ".join(_LAYOUT.columns)
        raise ValueError(
            tr("The file needs a header with the column name. It may have: %(all)s", all=choices)
        )
    for column in table.ignored:
        if re.sub(r"[ _-]", ".", column.lower()) in TOPIC_OPTIONS:
            raise ValueError(
                tr("The column %(name)s is a topic setting. Move it into configs", name=column)
            )
    return [_from_row(line, table.columns, cells) for line, cells in table]


def _from_row(line: int, columns: list[str], cells: list[str]) -> TopicDefinition:
    row = zip(columns, map(str.strip, cells), strict=False)
    fields: dict[str, Any] = {column: cell for column, cell in row if column and cell}
    try:
        for column in _NUMBER_COLUMNS:
            if column in fields:
                fields[column] = whole_number(fields[column], column)
        if "name" in fields:
            fields["name"] = fields["name"].removeprefix("'")
            # An export fills in this column, and a sum leaves it empty.
            if _SUM_LABEL.fullmatch(fields["name"]) and "synchronous_flush" not in fields:
                raise ValueError(
                    tr(
                        "%(name)s looks like a spreadsheet's sum. Remove the line, or fill in its "
                        "synchronous_flush column if it is a topic",
                        name=fields["name"],
                    )
                )
        if "configs" in fields:
            fields["configs"] = decode_json(fields["configs"], object)
        return msgspec.convert(fields, TopicDefinition, strict=False)
    except (ValueError, msgspec.DecodeError) as error:
        reason = (
            _FIELD.sub(r" (\1)", str(error)) if isinstance(error, msgspec.MsgspecError) else error
        )
        raise TableError.at(line, reason) from None
