"""The ``kavka serve`` command. The broker is imported only after the settings are validated."""

import gc
import os
import sys
from collections.abc import Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

import click

from kavka.config import images, load, variables, volumes
from kavka.config.listeners import SCHEMA_REGISTRY_SETTING, SECURITY_PROTOCOLS
from kavka.runtime.addresses import split_port

if TYPE_CHECKING:
    from kavka.config.broker import BrokerConfig
    from kavka.testing.chaos.plan import Selection

_REGISTRY_PORT: Final = 8081
_ABBREVIABLE: Final = ("config", "set", "security", "also-at")
"""Options that may be abbreviated. An ambiguous abbreviation selects the first match."""


def _expand_abbreviation(token: str) -> str:
    return next((name for name in _ABBREVIABLE if token and name.startswith(token)), token)


@click.command(context_settings={"token_normalize_func": _expand_abbreviation})
@click.option(
    "--config", "path", metavar="FILE", help="Read settings from a Kafka server.properties file."
)
@click.option(
    "--set",
    "assignments",
    metavar="KEY=VALUE",
    multiple=True,
    help="Override one setting from the file or the environment. Can be repeated.",
)
@click.option(
    "--port",
    "-p",
    type=click.IntRange(0, 65535),
    metavar="PORT",
    help="Listen on this port instead of 9092.",
)
@click.option("--data-dir", metavar="DIR", help="Store the data here. Same as --set log.dirs=DIR.")
@click.option(
    "--kafka-env",
    is_flag=True,
    help="Apply KAFKA_*, KAFKA_CFG_* and CLUSTER_ID as the Apache, Confluent and Bitnami images "
    "do. Same as KAVKA_KAFKA_ENV=true.",
)
@click.option(
    "--schema-registry",
    is_flag=True,
    help="Serve the schema registry on port 8081 of the console's host, unless "
    "schema.registry.listener is set. With --ephemeral, use a free port and print its URL.",
)
@click.option(
    "--ephemeral",
    is_flag=True,
    help="Run a test broker that keeps its data in memory, prints its address as JSON and exits "
    "with its parent process.",
)
@click.option(
    "--security",
    type=click.Choice(SECURITY_PROTOCOLS),
    help="Security protocol for clients; the JSON includes the credentials. Requires --ephemeral.",
)
@click.option(
    "--mechanisms",
    metavar="NAME,...",
    help="Accept only these SASL mechanisms: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, or OAUTHBEARER "
    "with any token. Requires --ephemeral.",
)
@click.option(
    "--also-at",
    metavar="HOST",
    help="Add a listener that advertises HOST, for clients in containers; the JSON includes its "
    "address. Requires --ephemeral.",
)
@click.option(
    "--chaos",
    is_flag=True,
    help="Cause events that a healthy Kafka also causes, such as rebalances and lost "
    "acknowledgements; the JSON includes the seed. Requires --ephemeral.",
)
@click.option("--chaos-seed", type=int, metavar="N", help="Run --chaos with the plan of this seed.")
@click.option(
    "--chaos-events",
    multiple=True,
    metavar="NAME,...",
    help="Run --chaos with exactly these events.",
)
@click.option(
    "--chaos-exclude", multiple=True, metavar="NAME,...", help="Run --chaos without these events."
)
@click.option(
    "--chaos-clients",
    multiple=True,
    metavar="ID,...",
    help="Run --chaos only for these client ids, in which * matches any text.",
)
@click.option(
    "--chaos-exclude-clients",
    multiple=True,
    metavar="ID,...",
    help="Run --chaos, but spare these client ids.",
)
def serve(
    path: str | None,
    assignments: tuple[str, ...],
    kafka_env: bool,
    schema_registry: bool,
    ephemeral: bool,
    security: str | None,
    mechanisms: str | None,
    also_at: str | None,
    chaos: bool,
    chaos_seed: int | None,
    port: int | None,
    data_dir: str | None,
    **chaos_lists: tuple[str, ...],
) -> int:
    """Run a broker until it receives SIGTERM or SIGINT.

    By default the broker listens on 127.0.0.1:9092 and stores its data in ./kavka-data. Settings
    can also come from environment variables, such as KAVKA_CFG_LOG_DIRS for log.dirs. To list all
    settings, run: kavka configs

    In a cluster, the setting brokers.per.machine runs several brokers, to use more than one core.
    \fkafka-server-start container
    --port 9192 --data-dir DIR  # Run a broker until Ctrl+C; up stop kill down dev init logs
    -c server.properties  # Run with a settings file
    --set listeners=PLAINTEXT://HOST:9092  # Run with a setting; host bind advertise env -e
    --set management.listener=127.0.0.1:9999  # Serve the console here; web ui dashboard metrics
    """
    for assignment in assignments:
        if "=" not in assignment:
            raise click.UsageError(f"--set {assignment} must have the form KEY=VALUE")
    for_tests = {"--security": security, "--mechanisms": mechanisms, "--also-at": also_at}
    for option, value in for_tests.items():
        if value is not None and not ephemeral:
            raise click.UsageError(
                f"{option} requires --ephemeral. For a regular broker, "
                "configure the listeners setting instead"
            )
    selection = _chaos_selection(chaos_lists, ephemeral)
    chaos = chaos or chaos_seed is not None or selection is not None
    if chaos and not ephemeral:
        raise click.UsageError("--chaos and --chaos-seed require --ephemeral")
    if data_dir is not None:
        if ephemeral:
            raise click.UsageError("--data-dir cannot be used with --ephemeral")
        if not data_dir.strip():
            raise click.UsageError("--data-dir must not be empty")
        assignments += (f"log.dirs={data_dir}",)
    if port is not None:
        assignments += (f"port={port}",)
    loaded = load.read(path, os.environ, assignments, kafka_env=kafka_env)
    if port is not None and loaded.config.get_optional_str("listeners"):
        raise click.UsageError("--port cannot be used with the listeners setting")
    if schema_registry and not loaded.config.get_str(SCHEMA_REGISTRY_SETTING):
        console = "" if ephemeral else loaded.config.get_str("management.listener")
        host = split_port(console)[0] if console else "127.0.0.1"
        assignments += (f"{SCHEMA_REGISTRY_SETTING}={host}:{0 if ephemeral else _REGISTRY_PORT}",)
        loaded = load.read(path, os.environ, assignments, kafka_env=kafka_env)
    if loaded.config.get_str(SCHEMA_REGISTRY_SETTING):
        _warn_of_missing_libraries()
    if secrets := load.secret_names(assignments):
        _print_errors(
            [
                "Command-line arguments are visible to every user of this machine. Move "
                f"{', '.join(secrets)} to the --config file"
            ]
        )
    # An ephemeral broker gets its listeners later, and reports unused settings at that point.
    _print_errors(loaded.source_warnings if ephemeral else loaded.warnings)
    kafka_env = kafka_env or variables.kafka_env_enabled(os.environ)
    topics = images.initial_topics(os.environ) if kafka_env else []
    if topics and ephemeral:
        _print_errors(["Ignoring KAFKA_CREATE_TOPICS, which does not apply to --ephemeral"])
    gc.disable()  # startup creates only long-lived objects; the broker re-enables collection
    ready_file = os.environ.get(variables.READY_FILE) or None
    if ephemeral:
        settings = loaded.config.static
        return _serve_ephemeral(
            settings,
            security or "PLAINTEXT",
            mechanisms,
            also_at or "",
            ready_file,
            chaos,
            chaos_seed,
            selection,
        )
    config = loaded.config
    if _has_siblings(config):
        from kavka.cli.machine import machine_plan, supervisor
        from kavka.runtime import log_format

        log_format.set_up(config.get_str("log.level"))
        config, *others = (configs := machine_plan.plan(config)).values()
        if others:
            gc.enable()
            return supervisor.run(configs, {"topics": topics, "ready_file": ready_file})
    from kavka.broker.server import run

    if not topics and not ready_file:
        return run(config)
    from kavka.cli.machine import serving

    return run(config, partial(serving.run, topics=topics, ready_file=ready_file))


def _has_siblings(config: "BrokerConfig") -> bool:
    """Return whether this machine is to run several brokers, or has done so before."""
    paths = (os.path.join(each, volumes.SIBLINGS_DIRECTORY) for each in config.log_dirs)
    return config.get_str("brokers.per.machine") != "1" or (
        not config.embedded and any(os.access(each, os.F_OK) for each in paths)
    )


def _chaos_selection(lists: dict[str, tuple[str, ...]], ephemeral: bool) -> "Selection | None":
    given = {name.removeprefix("chaos_"): ",".join(each) for name, each in lists.items() if each}
    if not given:
        return None
    if not ephemeral:
        raise click.UsageError("The --chaos options require --ephemeral")
    from kavka.testing.chaos.plan import Selection

    try:
        return Selection.parse(**given)
    except ValueError as error:
        raise click.UsageError(str(error)) from None


def _serve_ephemeral(
    settings: Mapping[str, str],
    security: str,
    mechanisms: str | None,
    also_at: str,
    ready_file: str | None,
    chaos: bool,
    seed: int | None,
    selection: "Selection | None",
) -> int:
    from kavka.broker.server import StartupError
    from kavka.testing.fixtures.security import parse_mechanisms
    from kavka.testing.server import ephemeral

    try:
        names = parse_mechanisms(security, () if mechanisms is None else mechanisms)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    readiness = None
    if ready_file is not None:
        from kavka.cli.machine import serving

        readiness = partial(serving.readiness, ready_file)
    try:
        return ephemeral.serve(
            settings,
            security,
            also_at,
            readiness,
            mechanisms=names,
            chaos=chaos,
            seed=seed,
            selection=selection,
        )
    except StartupError as error:
        _print_errors([str(error)])
        return 1


def _warn_of_missing_libraries() -> None:
    """Print a warning if a library that the schema registry uses is not installed.

    This is not an error, because Avro schemas work without those libraries.
    """
    from kavka.schemas import MissingLibrary, require_libraries

    try:
        require_libraries()
    except MissingLibrary as error:
        _print_errors([str(error)])


def _print_errors(messages: Iterable[str]) -> None:
    for message in messages:
        print(f"kavka: {message}", file=sys.stderr)
