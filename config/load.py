"""From a file, the environment and the command line to one ``BrokerConfig``.

Later ones win: ``server.properties``, then variables ``KAVKA_CFG_<NAME>`` (the setting's name in
upper case with underscores for dots: ``KAVKA_CFG_LOG_DIRS``), then ``--set name=value``.

A name that the broker does not know stops nothing, as in Kafka; ``notices`` tells of it. All that
is wrong is said at once, each in one sentence that names the place and what to change.
"""

import os
import re
from collections.abc import Iterable, Mapping
from typing import Final

from kavka.config import properties
from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError, OneOf, Option, Pattern
from kavka.config.options import BROKER_OPTIONS, Setting, option_of, synonyms_of
from kavka.named import NamedTuple

ENVIRONMENT_PREFIX: Final = "KAVKA_CFG_"

_PROVIDERS: Final = "config.providers"
_KRAFT: Final = frozenset(
    {"process.roles", "controller.listener.names", "controller.quorum.voters"}
)
_NAME: Final = r"[a-z][a-z0-9-]*(?:\.[a-z0-9-]+)+"


class Given(NamedTuple):
    """What the sources say together."""

    config: BrokerConfig
    unread: tuple[Setting, ...]
    """Settings that this broker does not have."""


def load(
    path: str | os.PathLike[str] | None = None,
    environment: Mapping[str, str] | None = None,
    assignments: Iterable[str] = (),
) -> BrokerConfig:
    """The configuration alone; see :func:`read`."""
    return read(path, environment, assignments).config


def read(
    path: str | os.PathLike[str] | None = None,
    environment: Mapping[str, str] | None = None,
    assignments: Iterable[str] = (),
) -> Given:
    """The configuration that these sources make together.

    ``path`` is a ``server.properties``; ``assignments`` are texts ``name=value``. Raises
    ConfigError whose message is for the person who started the broker: a sentence, or a line for
    each thing that is wrong.
    """
    environment = environment or {}
    settings = [
        *(_from_file(path) if path is not None else ()),
        *_from_environment(environment),
        *map(_from_assignment, assignments),
    ]
    winners = _winners(settings)
    errors: list[ConfigError] = []
    if _PROVIDERS in winners or any("${" in setting.value for setting in winners.values()):
        from kavka.config import providers  # few files have them

        winners, errors = providers.resolve(winners, environment)
    if not _KRAFT.isdisjoint(winners):
        from kavka.config import kraft

        winners = kraft.alone(winners)
    unread = tuple(each for each in winners.values() if option_of(each.key) is None)
    if unread:
        from kavka.config import unknown

        errors += unknown.refusals(unread, winners)
    known = {key: setting for key, setting in winners.items() if setting not in unread}
    errors += filter(None, map(_fault, known.values()))
    if errors:
        raise _together(errors)
    try:
        config = BrokerConfig({key: setting.value for key, setting in known.items()})
    except ConfigError as error:
        # Each value is fine alone; some do not go together.
        raise _placed(error, known) from None
    return Given(config, unread)


def _from_file(path: str | os.PathLike[str]) -> list[Setting]:
    name = os.fspath(path)
    try:
        with open(name, "rb") as file:
            entries = properties.parse(properties.decode(file.read()))
    except OSError as error:
        raise ConfigError(
            "", f"Cannot read the configuration file {name}: {error.strerror}; check --config"
        ) from None
    except properties.PropertiesError as error:
        raise ConfigError("", f"{name} is no properties file: {error}") from None
    return [Setting(e.name, e.value, f"{name}, line {e.line}") for e in entries]


def _from_environment(environment: Mapping[str, str]) -> list[Setting]:
    given = {
        variable: value
        for variable, value in environment.items()
        if variable.startswith(ENVIRONMENT_PREFIX)
    }
    if not given:
        return []
    variables = {
        ENVIRONMENT_PREFIX + name.upper().replace(".", "_"): name for name in BROKER_OPTIONS
    }
    return [
        Setting(
            variables.get(variable) or _name_of(variable), value, f"environment variable {variable}"
        )
        for variable, value in given.items()
    ]


def _name_of(variable: str) -> str:
    """The name in a variable, as Kafka's images read it: _ is a dot, __ is _ and ___ is -."""
    name = variable.removeprefix(ENVIRONMENT_PREFIX).lower()
    return re.sub("_{1,3}", lambda found: ("", ".", "_", "-")[len(found[0])], name)


def _from_assignment(text: str) -> Setting:
    name, equals, value = text.partition("=")
    if not equals or not name.strip():
        raise ConfigError(text, f"--set {text} must have the form name=value")
    return Setting(name.strip(), value, "--set")


def _winners(settings: Iterable[Setting]) -> dict[str, Setting]:
    """The last setting of each key. Raises ConfigError for one that has two names and values."""
    winners: dict[str, Setting] = {}
    for setting in settings:
        before = winners.get(setting.key)
        if before is not None and before.name != setting.name and before.value != setting.value:
            source = before.origin.rpartition(", line ")[0]
            if source and setting.origin.startswith(source + ", line "):
                raise ConfigError(
                    setting.name,
                    f"{before.name} ({before.origin}) and {setting.name} ({setting.origin}) mean "
                    "the same: remove one of them",
                )
        winners[setting.key] = setting
    return winners


def _fault(setting: Setting) -> ConfigError | None:
    """What is wrong with a value by itself."""
    option = option_of(setting.key)
    assert option is not None
    try:
        option._replace(name=setting.name).parse(setting.value)
    except ConfigError as error:
        return ConfigError(
            error.name, f"{error.message}{_hint(option, setting)} ({setting.origin})"
        )
    return None


def _hint(option: Option, setting: Setting) -> str:
    value = setting.value.strip()
    if value[:1] in ("'", '"'):
        return "; write it without quotes"
    if value[:1] in ("$", "<", "{", "%"):
        return "; it looks like a placeholder that nobody has filled in"
    if option.name == "sasl.enabled.mechanisms" and "GSSAPI" in value:
        return "; this broker has no Kerberos, so take GSSAPI out"
    if isinstance(option.valid, (OneOf, Pattern)):
        return ""  # the message has it
    return f"; it must be {option.expected}"


def _together(errors: list[ConfigError]) -> ConfigError:
    """One error that says all."""
    if len(errors) == 1:
        return errors[0]
    lines = (f"\n  {error.message}" for error in errors)
    return ConfigError(errors[0].name, f"{len(errors)} settings cannot be used:{''.join(lines)}")


def _placed(error: ConfigError, winners: Mapping[str, Setting]) -> ConfigError:
    """The error with the places of all settings that have their part in it."""
    names = [error.name, *error.others, *re.findall(_NAME, error.message)]
    concerned = {
        winners[name]: None for each in names for name in synonyms_of(each) if name in winners
    }
    if not concerned:
        return error  # nobody gave the culprit
    message = error.message.rstrip(".")
    if len(concerned) == 1:
        (setting,) = concerned
        shown = "" if setting.name in message else f"{setting.name}, "
        return ConfigError(error.name, f"{message} ({shown}{setting.origin})")
    places = "; ".join(f"{setting.name}: {setting.origin}" for setting in concerned)
    return ConfigError(error.name, f"{message} ({places})")


def secrets_among(assignments: Iterable[str]) -> list[str]:
    """Names of the secrets that texts ``name=value`` give away."""
    settings = map(_from_assignment, assignments)
    return sorted(
        each.name for each in settings if (option := option_of(each.key)) and option.sensitive
    )


def surprise(config: BrokerConfig) -> str | None:
    """What to say where a file that serves one broker of Kafka would let no topic be made here."""
    name = "default.replication.factor"
    replicas = config.get_int(name)
    if config.is_set(name) or replicas == 1:
        return None
    return (
        f"new topics need {replicas} brokers, because {name} is {replicas} here and 1 in Kafka: "
        f"for a single broker set {name}=1"
    )


def in_vain(names: Iterable[str]) -> str:
    """What is said of settings that have no effect."""
    return f"these settings have no effect here (see: kavka configs): {', '.join(sorted(names))}"


def without_effect(config: BrokerConfig) -> list[str]:
    """Names of settings that were given but that this broker has nothing to act on with."""
    return sorted(
        name
        for name in config.static
        if (option := option_of(name)) is not None and not option.effective
    )
