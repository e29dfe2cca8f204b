"""The public interfaces of docs/api.md, described with one line for each thing that a user can use.

    python -m tests.upgrade.interfaces

adds the lines of the installed version to ``interfaces.txt``. Run it for each release. Remove a
line only together with a changelog entry that names the break and its upgrade step. The layouts of
the private APIs are recorded too, because a rolling upgrade needs them.
"""

import inspect
import pkgutil
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

import click
from click.testing import CliRunner
from confluent_kafka import Consumer, Producer, TopicPartition
from prometheus_client.parser import text_string_to_metric_families

import kavka.testing
from kavka.cli.main import cli
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from tests.support.broker_process import free_port, running_broker
from tests.support.browser import Browser
from tests.support.wire import WireClient
from tests.upgrade import layouts

RELEASED = Path(__file__).with_name("interfaces.txt")
OUTSIDE_KAVKA_TESTING = (
    "kavka.__version__",
    "kavka.broker.controlled_time.ControlledClock",
    "kavka.broker.embed.EmbeddedBroker",
    "kavka.broker.server.StartupError",
    "kavka.broker.world.World",
    "kavka.config.option.ConfigError",
)


def describe(directory: Path) -> set[str]:
    """Return the lines of the installed version. A broker runs in ``directory`` meanwhile."""
    root = click.Context(cli, info_name="kavka")
    return {*_commands(root), *_settings(), *_python(), *_served(directory), *layouts.describe()}


def _commands(context: click.Context) -> Iterator[str]:
    command = context.command
    yield f"command {context.command_path}"
    for option in command.params:
        if isinstance(option, click.Option):
            for name in (*option.opts, *option.secondary_opts):
                yield f"command {context.command_path} {name}"
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            yield from _commands(click.Context(command.get_command(context, name), context, name))


def _settings() -> Iterator[str]:
    for kind, options in {"broker": [], "topic": ["--topics"], "group": ["--groups"]}.items():
        table = CliRunner().invoke(cli, ["configs", "--markdown", *options]).output
        for row in table.splitlines():
            if row.startswith("| `"):
                yield f"setting {kind} {row.split('`')[1]}"


def _python() -> Iterator[str]:
    for name in (*OUTSIDE_KAVKA_TESTING, *(f"kavka.testing.{n}" for n in kavka.testing.__all__)):
        value = pkgutil.resolve_name(name)
        yield f"python {name}"
        if inspect.isclass(value):
            yield from _parameters(name, value.__init__)
            yield from _members(name, value)
    with kavka.testing.Kavka() as broker:
        for name in ("faults", "chaos", "clock", "disk"):
            yield from _members(f"kavka.testing.Kavka.{name}", type(getattr(broker, name)))
        yield from _members("kavka.testing.Kavka.faults.on()", type(broker.faults.on(api="Fetch")))
        schedule = broker.faults.on(api="Fetch").hold()
        yield from _members("kavka.testing.Kavka.faults.on().hold()", type(schedule))
        schedule.once()  # a fault that is never activated causes a warning


def _members(owner: str, kind: type) -> Iterator[str]:
    """Describe a class's public attributes, except those of builtin base classes."""
    own = [base for base in kind.__mro__ if base.__module__.startswith("kavka")]
    for name in {name for base in own for name in (*vars(base), *inspect.get_annotations(base))}:
        if not name.startswith("_"):
            yield f"member {owner}.{name}"
            for line in _parameters(f"{owner}.{name}", getattr(kind, name, None)):
                yield line.replace("python", "member", 1)


def _parameters(name: str, function: object) -> Iterator[str]:
    """Describe each way to pass an argument: by position, by keyword, or not at all."""
    if not inspect.isfunction(function):
        return
    for position, each in enumerate(inspect.signature(function).parameters.values()):
        if each.name == "self":
            continue
        if each.kind in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY):
            yield f"python {name} keyword {each.name}"
        if each.kind is each.POSITIONAL_OR_KEYWORD:
            yield f"python {name} position {position} {each.name}"
        if each.default is not each.empty:
            yield f"python {name} optional {each.name}"


def _served(directory: Path) -> Iterator[str]:
    """Describe what a running broker offers: API versions, REST routes and metrics."""
    settings = {"management.listener": f"127.0.0.1:{free_port()}"}
    with running_broker(directory / "data", settings) as broker:
        with WireClient(broker.port) as client:
            offered = client.call(ApiVersionsRequest(), ApiVersionsResponse, 0).api_keys
        _commit_an_offset(broker.bootstrap)
        browser = Browser(broker.console)
        routes, metrics = browser.get("/openapi.json").json["paths"], browser.get("/metrics").text
        figures = browser.get("/api/v1/figures").json["figures"]
    for api in offered:
        for version in range(api.min_version, api.max_version + 1):
            yield f"api {api.api_key} v{version}"
    for path, operations in routes.items():
        for method, operation in operations.items():
            # Clients never send the name of a path parameter.
            route = f"route {method.upper()} {re.sub(r'{[^}]+}', '*', path)}"
            yield route
            for parameter in operation.get("parameters", ()):
                if parameter["in"] != "path":
                    yield f"{route} {parameter['in']} {parameter['name']}"
    for line in metrics.splitlines():
        if line.startswith("# TYPE "):
            yield f"metric {line.split()[2]}"
    for family in text_string_to_metric_families(metrics):
        for sample in family.samples:
            yield from (f"metric {sample.name} label {label}" for label in sample.labels)
    for figure in figures:  # includes the rates, which the first scrape lacks
        yield f"figure {figure['name']} {figure['unit']}"


def _commit_an_offset(bootstrap: str) -> None:
    """Create a topic and a group, without which their metrics are omitted."""
    producer = Producer({"bootstrap.servers": bootstrap})
    producer.produce("orders", b"one", partition=0)
    assert producer.flush(60) == 0
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "billing"})
    consumer.commit(offsets=[TopicPartition("orders", 0, 1)], asynchronous=False)
    consumer.close()


def record() -> None:
    """Add the installed version's lines. Only the members that its manual shows are public."""
    manual = Path(kavka.__file__).parents[1] / "docs"
    pages = ("testing", "chaos", "reference/testing", "reference/chaos", "reference/fixture")
    text = "".join((manual / f"{page}.md").read_text() for page in pages)
    code = " ".join(re.findall(r"`+[^`]+`+", text))
    documented = set(re.findall(r"\w+", code))
    with tempfile.TemporaryDirectory() as directory:
        lines = {
            line
            for line in describe(Path(directory))
            if not line.startswith("member ") or line.split()[1].rpartition(".")[2] in documented
        }
    lines.update(RELEASED.read_text().splitlines())
    RELEASED.write_text("".join(f"{line}\n" for line in sorted(lines)))


if __name__ == "__main__":
    record()
