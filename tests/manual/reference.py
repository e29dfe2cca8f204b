"""The generated pages in ``docs/reference``. ``python -m tests.manual.reference`` writes them."""

import ast
import inspect
import pkgutil
import re
import textwrap
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from pathlib import Path
from unittest.mock import MagicMock, patch

import click

import kavka.testing
from kavka.cli.main import cli
from kavka.cli.syntax import grammar, help_pages, vocabulary
from kavka.config.group import GROUP_OPTIONS
from kavka.config.kafka_table import UNSUPPORTED
from kavka.config.option import Option
from kavka.config.options import ALIASES, BROKER_OPTIONS, DYNAMIC_ONLY_OPTIONS
from kavka.config.topic import TOPIC_OPTIONS
from kavka.management.metrics import exposition
from kavka.management.metrics.text_format import PrometheusWriter
from tests.manual.blocks import ROOT, anchor_of
from tests.manual.subjects import SUBJECTS, subject_of

COMMAND = "python -m tests.manual.reference"
DIRECTORY = ROOT / "docs/reference"
SIZED_BY_KERNEL = ("socket.send.buffer.bytes", "socket.receive.buffer.bytes")


def _escaped(text: str) -> str:
    """Escape what Markdown would take for markup, outside code spans."""
    return re.sub(r"(`[^`]*`)|[<*]|(?<![^\W_])_", lambda found: found[1] or f"\\{found[0]}", text)


def _table(header: str, rows: Iterable[Iterable[str]]) -> str:
    lines = (" | ".join(_escaped(cell).replace("|", "\\|") for cell in row) for row in rows)
    rule = "|---" * (header.count("|") + 1) + "|"
    return "\n".join((f"| {header} |", rule, *(f"| {line} |" for line in lines)))


def _code(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _link(heading: str) -> str:
    return f"[{heading}](#{anchor_of(heading)})"


# -- commands -------------------------------------------------------------------------------
# The page is built from the declarations, because the layout of --help varies with click's version.


def _subcommands(command: click.Command) -> dict[str, click.Command]:
    if not isinstance(command, click.Group):
        return {}
    context = click.Context(command)
    found = {name: command.get_command(context, name) for name in command.list_commands(context)}
    return {name: each for name, each in found.items() if not each.hidden}


def _summaries(by_path: Mapping[str, click.Command]) -> str:
    rows = (
        (_link(f"`kavka {path}`"), command.get_short_help_str(limit=1000))
        for path, command in by_path.items()
    )
    return _table("Command | Purpose", rows)


def _placeholder(parameter: click.Parameter) -> str:
    if parameter.metavar:
        return parameter.metavar
    if isinstance(parameter.type, click.Choice):
        return "|".join(parameter.type.choices)
    if isinstance(parameter, click.Option):
        return parameter.type.name.removesuffix(" range").upper()
    name = parameter.name.upper() + ("..." if parameter.nargs == -1 else "")
    return name if parameter.required else f"[{name}]"


def _usage(command: click.Command, path: str) -> str:
    words = ["kavka", path, help_pages.with_help(command, path).options_metavar]
    words += [_placeholder(each) for each in command.params if isinstance(each, click.Argument)]
    if isinstance(command, click.Group):
        words.append("COMMAND")
    return " ".join(words)


def _option_row(command: click.Command, option: click.Option) -> tuple[str, str]:
    spellings = grammar.options_of(command).items()
    short = [name for name, each in spellings if each is option and len(name) == 2]
    names = list(dict.fromkeys([*short, *option.opts, *option.secondary_opts]))
    if not option.is_flag:
        names[-1] += f" {_placeholder(option)}"
    notes = [" ".join((option.help or "").split())]
    if option.show_default:
        default = option.default if option.show_default is True else option.show_default
        notes.append(f"Default: `{default}`.")
    if option.show_envvar:
        notes.append(f"Variable: `{option.envvar}`.")
    if option.required:
        notes.append("Required.")
    return _code(names), " ".join(notes)


def _command(command: click.Command, path: str, level: int) -> Iterator[str]:
    yield f"{'#' * level} `kavka {path}`"
    yield f"```text\n{_usage(command, path)}\n```"
    for paragraph in inspect.cleandoc(command.help.partition("\f")[0]).strip().split("\n\n"):
        is_preformatted = paragraph.startswith("\b")
        yield f"```text{paragraph[1:]}\n```" if is_preformatted else _escaped(paragraph)
    if path in vocabulary.VERBS:
        yield f"Verbs: {_code(vocabulary.VERBS[path])}."
    if examples := help_pages.examples_of(command, path):
        yield _table("Task | Example", ((each.task, f"`kavka {each.line}`") for each in examples))
    options = (each for each in command.params if isinstance(each, click.Option))
    if rows := [_option_row(command, each) for each in options if not each.hidden]:
        yield _table("Option | Description", rows)
    if children := {f"{path} {name}": each for name, each in _subcommands(command).items()}:
        yield _summaries(children)
    for child_path, child in children.items():
        yield from _command(child, child_path, level + 1)


def commands() -> Iterator[str]:
    yield "# Commands"
    yield (
        "This page lists every command with its options, as `kavka help COMMAND` does.\n"
        "[Command-line tools](../tools.md) shows the common tasks, and\n"
        "[Command-line rules](command-line.md) covers contexts, times and exit codes."
    )
    found = _subcommands(cli)
    order = " ".join(help_pages.SECTIONS.values()).split()
    by_task = {name: found[name] for name in (*order, *found)}
    yield _summaries(by_task)
    for name, command in by_task.items():
        yield from _command(command, name, level=2)


# -- settings -------------------------------------------------------------------------------


def _options(options: Mapping[str, Option], *, update_mode: bool = False) -> str:
    rows = []
    for name, option in sorted(options.items()):
        default = "not set" if option.default is None else "empty"
        if name in SIZED_BY_KERNEL:
            default = f"not set (reported as `{option.default_text}`)"
        elif option.default_text:
            default = f"`{option.default_text}`"
        notes = [option.doc, *(f"Alias: `{new}`." for new, old in ALIASES.items() if old == name)]
        if option.broker_key:
            notes.append(f"Broker setting: `{option.broker_key}`.")
        if not option.effective:
            notes.append("Has no effect in Kavka.")
        if option.since == "kavka":
            notes.append("Specific to Kavka.")
        mode = [option.dynamic.value] if update_mode else []
        rows.append((f"`{name}`", default, option.expected, *mode, " ".join(notes)))
    return _table(f"Name | Default | Valid values | {'Update | ' * update_mode}Description", rows)


def settings() -> Iterator[str]:
    yield "# Settings"
    yield "[Configuration](../configuration.md) explains how to set them, and when defaults differ."
    yield "There are settings for a [broker](#broker), a [topic](#topic) and a [group](#group)."
    yield "## Broker"
    yield "Changing a `read-only` setting needs a restart. The others are dynamic."
    by_subject = {subject: {} for subject in SUBJECTS}
    for name, option in BROKER_OPTIONS.items():
        by_subject[subject_of(name)][name] = option
    yield "\n".join(f"* {_link(title)}" for title in (*by_subject, "Dynamic only"))
    for subject, options in by_subject.items():
        yield from (f"### {subject}", _options(options, update_mode=True))
    yield from ("### Dynamic only", _options(DYNAMIC_ONLY_OPTIONS))
    for title, options in (("Topic", TOPIC_OPTIONS), ("Group", GROUP_OPTIONS)):
        yield f"## {title}"
        yield "If a row names a broker setting, that setting supplies the default."
        yield _options(options)
    yield "## Kafka settings that Kavka does not implement"
    names = defaultdict(list)
    for name in sorted(UNSUPPORTED.keys() - BROKER_OPTIONS.keys()):
        names[UNSUPPORTED[name].description].append(name)
    yield _table("Names | Result", ((_code(each), result) for result, each in names.items()))


# -- metrics --------------------------------------------------------------------------------


def _families(scheme: str) -> set[tuple[str, ...]]:
    """Return the metrics of a naming scheme. A real scrape would omit those without samples."""
    found = set()

    class Recorder(PrometheusWriter):
        def family(self, name, kind, help_text, members):
            labels = dict.fromkeys(label for _, names, _ in members for label in names)
            found.add((f"`{name}`", kind, _code(labels), help_text))

    sample = MagicMock()
    sample.reading.controller = 1
    for time, reading in enumerate((sample.earlier, sample.reading)):
        broker = reading.brokers.get(1)
        broker.clock_us = broker.machine.loop_us = time
    with patch.object(exposition, "PrometheusWriter", Recorder):
        exposition.exposition(sample, "cluster", 1, 0, [scheme])
    return found


def metrics() -> Iterator[str]:
    yield "# Metrics"
    yield "[Metrics and alarms](../monitoring.md) explains how to scrape them."
    header = "Name | Type | Labels | Description"
    families = {scheme: _families(scheme) for scheme in exposition.NAMING_SCHEMES}
    common = set.intersection(*families.values())
    yield from ("## In every family", _table(header, sorted(common)))
    for scheme, rows in families.items():
        yield from (f"## The `{scheme}` family", _table(header, sorted(rows - common)))


# -- the fixture ----------------------------------------------------------------------------

# Classes that users reach without importing them, by the title of their section.
_REACHED = {
    "BrokerFixture: members of Kavka and KavkaCluster": (
        "fixtures.base.BrokerFixture",
        "fixtures.event_api.EventMethods",
    ),
    "Faults": ("fixtures.fault_api.Faults",),
    "RequestFilter": ("fixtures.fault_api.RequestFilter",),
    "FaultSchedule": ("fixtures.fault_api.FaultSchedule",),
    "Chaos": ("fixtures.event_api.Chaos",),
    "Clock": ("fixtures.base.Clock",),
    "Disk": ("fixtures.base.Disk",),
}
_INTERNAL = {"access", "adapt_to_patches", "control", "put"}  # documenting them makes them public


@cache
def _statements(module: str) -> list[ast.stmt]:
    """Parse a module. Unlike ``inspect.signature``, its source is the same on every Python."""
    return ast.parse(inspect.getsource(pkgutil.resolve_name(module))).body


def _class(name: str) -> ast.ClassDef:
    kind = pkgutil.resolve_name(f"kavka.testing.{name}")
    classes = (each for each in _statements(kind.__module__) if isinstance(each, ast.ClassDef))
    return next(each for each in classes if each.name == kind.__name__)


def _docstring(node: ast.ClassDef | ast.FunctionDef) -> Iterator[str]:
    """Convert a docstring with Google's sections and Sphinx's roles to Markdown."""
    text = re.sub(r":\w+:`(?:~[\w.]+\.)?", "`", ast.get_docstring(node) or "").replace("``", "`")
    for block in re.split(r"\n\n(?=\S)", text):
        prose, _, code = block.partition("::\n\n")
        if code:
            yield f"{_escaped(prose)}:\n\n```python\n{textwrap.dedent(code)}\n```"
        elif section := re.fullmatch(r"(\w+:)\n( .*)", block, re.DOTALL):
            items = _escaped(textwrap.dedent(section[2]))
            yield section[1]
            yield re.sub(r"(?m)^(\w+):", r"* `\1`:", items)
        elif block:
            yield _escaped(block)


def _signature(name: str, node: ast.FunctionDef) -> str:
    result = "" if node.name == "__init__" else ast.unparse(node.returns).strip("'")
    if any("property" in ast.unparse(each) for each in node.decorator_list):
        return f"```python\n{name}: {result}\n```"
    arguments = re.sub(r"^self(, )?", "", ast.unparse(node.args)).replace("=", " = ")
    if len(name + arguments + result) > 90:
        lines = re.split(r", (?=\w+:|\*)", arguments)
        arguments = "".join(f"\n    {each}," for each in lines) + "\n"
    return f"```python\n{name}({arguments}){result and ' -> '}{result}\n```"


def _members(kind: ast.ClassDef) -> Iterator[str]:
    # An implementation follows its overloads, and so replaces them.
    functions = {each.name: each for each in kind.body if isinstance(each, ast.FunctionDef)}
    for name, node in functions.items():
        if not name.startswith("_") and name not in _INTERNAL:
            yield from (f"### `{name}`", _signature(name, node), *_docstring(node))


def _exported(name: str, *, constructor: bool = False) -> Iterator[str]:
    kind = _class(name)
    yield f"## {name}"
    for node in kind.body:
        if constructor and isinstance(node, ast.FunctionDef) and node.name == "__init__":
            yield _signature(name, node)
    fields = [ast.unparse(each) for each in kind.body if isinstance(each, ast.AnnAssign)]
    if fields := [each for each in fields if not each.startswith("_")]:
        yield "\n".join(("```python", *fields, "```"))
    yield from (*_docstring(kind), *_members(kind))


def fixture() -> Iterator[str]:
    yield "# Fixture API"
    yield "[Testing with Kavka](../testing.md) introduces `kavka.testing`."
    yield "## pytest fixtures"
    for node in _statements("kavka.testing.plugin"):
        decorators = map(ast.unparse, getattr(node, "decorator_list", ()))
        if any("pytest.fixture" in each for each in decorators) and node.name[0] != "_":
            yield from (f"### `{node.name}`", *_docstring(node))
    brokers = ("Kavka", "KavkaCluster")
    for name in brokers:
        yield from _exported(name, constructor=True)
    for title, names in _REACHED.items():
        yield f"## {title}"
        for kind in map(_class, names):
            if kind.name == title:
                yield from _docstring(kind)
            yield from _members(kind)
    for name in kavka.testing.__all__:
        if name not in brokers and inspect.isclass(getattr(kavka.testing, name)):
            yield from _exported(name)
    yield "## SETTINGS"
    yield "The settings that test brokers start from."
    rows = ((f"`{name}`", str(value) or "empty") for name, value in kavka.testing.SETTINGS.items())
    yield _table("Name | Value", sorted(rows))


def pages() -> dict[Path, str]:
    """Return the text that each page must have."""
    notice = f"<!-- Generated from the source by `{COMMAND}`. Do not edit. -->"
    return {
        DIRECTORY / f"{page.__name__}.md": "\n\n".join((notice, *page())) + "\n"
        for page in (commands, settings, metrics, fixture)
    }


if __name__ == "__main__":
    for path, content in pages().items():
        path.write_text(content, encoding="utf-8", newline="\n")
