"""The configuration loader, shared by ``kavka serve``, embedded brokers and the test fixture.

Sources, from lowest to highest precedence: ``KAVKA_DEFAULT_*`` variables, ``server.properties``,
the variables of Kafka's container images (if enabled), ``KAVKA_CFG_*`` variables, ``--set``.

Every setting is applied, rejected or named in a warning. As in Kafka, an unknown name does not
prevent startup. All invalid values are reported together, each with its origin.
"""

import os
import re
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from kavka.config import notices, properties
from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError, OneOf, Option, Pattern
from kavka.config.options import Setting, option_of, synonyms_of

_PROVIDERS: Final = "config.providers"
_KRAFT_SETTINGS: Final = frozenset(
    {"process.roles", "controller.listener.names", "controller.quorum.voters"}
)
_SETTING_NAME: Final = r"[a-z][a-z0-9-]*(?:\.[a-z0-9-]+)+"


class LoadedConfig(NamedTuple):
    """A valid configuration and the warnings to show at startup."""

    config: BrokerConfig
    source_warnings: tuple[str, ...]
    """Warnings about input that did not become part of ``config``, such as unknown names."""
    unused_warnings: tuple[str, ...]
    """Warnings about settings in ``config`` that have no effect, or a risky one."""

    @property
    def warnings(self) -> tuple[str, ...]:
        """All warnings."""
        return self.source_warnings + self.unused_warnings


def load(
    path: str | os.PathLike[str] | None = None,
    environment: Mapping[str, str] | None = None,
    assignments: Iterable[str] = (),
) -> BrokerConfig:
    """Return the configuration that :func:`read` builds, without the warnings."""
    return read(path, environment, assignments).config


def read(
    path: str | os.PathLike[str] | None = None,
    environment: Mapping[str, str] | None = None,
    assignments: Iterable[str] = (),
    *,
    kafka_env: bool = False,
) -> LoadedConfig:
    """Build a configuration from a properties file, the environment and ``name=value`` strings.

    ``kafka_env``, or ``KAVKA_KAFKA_ENV=true`` in ``environment``, enables the variables of Kafka's
    container images. Raises ConfigError with one line for each problem.
    """
    from kavka.config import images, variables, volumes  # embedded brokers need none of them

    environment = environment or {}
    enabled = kafka_env or variables.kafka_env_enabled(environment)
    image = images.read(environment) if enabled else images.disabled(environment)
    path = image.mounted_file if path is None else path
    explicit = _merge(
        (
            *(_from_file(path) if path is not None else ()),
            *image.settings,
            *variables.settings(environment),
            *map(_from_assignment, assignments),
        )
    )
    own_defaults = variables.defaults(environment, explicit, localhost=not image.advertises_host)
    config, source_warnings, unused_warnings = _build(
        explicit, _merge((*own_defaults, *image.defaults)), environment
    )
    warnings = [*image.warnings, *source_warnings, *notices.overridden(config, explicit)]
    if enabled:
        config, sasl_warnings = images.with_sasl_users(config, environment)
        warnings += sasl_warnings
    config.image_defaults = frozenset(each.key for each in own_defaults).difference(explicit)
    warnings += variables.abandoned_data(environment, config)
    warnings += volumes.warnings(environment, config.log_dirs)
    if path is not None:
        warnings += notices.replication_factor(config)
    return LoadedConfig(config, tuple(warnings), unused_warnings)


def from_mapping(settings: Mapping[str, str], environment: Mapping[str, str]) -> LoadedConfig:
    """Build a configuration from ``settings``, under the same rules as a properties file.

    ``environment`` is not a source of settings. It is used only to resolve ``${env:NAME}``
    references in the values. Raises ConfigError.
    """
    explicit = _merge(Setting(name, value, "settings") for name, value in settings.items())
    return _build(explicit, {}, environment)


def _build(
    explicit: Mapping[str, Setting], defaults: Mapping[str, Setting], environment: Mapping[str, str]
) -> LoadedConfig:
    settings = {**defaults, **explicit}
    errors: list[ConfigError] = []
    if _PROVIDERS in settings or any("${" in setting.value for setting in settings.values()):
        from kavka.config import providers  # rarely needed

        settings, errors = providers.resolve(settings, environment)
    if not _KRAFT_SETTINGS.isdisjoint(settings):
        from kavka.config import kraft

        settings = kraft.to_standalone(settings)
    known = {key: setting for key, setting in settings.items() if option_of(key) is not None}
    unsupported = [setting for key, setting in settings.items() if key not in known]
    errors += notices.fatal_errors(unsupported, settings)
    errors += filter(None, map(_value_error, known.values()))
    if errors:
        raise _combine(errors)
    try:
        config = BrokerConfig({key: setting.value for key, setting in known.items()})
    except ConfigError as error:
        # Each value is valid by itself, so this is a conflict between settings.
        raise _with_origins(error, known) from None
    checked = [setting for key, setting in known.items() if key in explicit]
    return LoadedConfig(
        config,
        (*notices.unsupported(unsupported), *notices.wrong_case(checked)),
        (
            *notices.unused(config, checked),
            *notices.open_listeners(config),
            *notices.unreachable_address(config),
            *notices.new_group_types(config),
        ),
    )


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
        raise ConfigError("", f"{name} is not a valid properties file: {error}") from None
    return [Setting(e.name, e.value, f"{name}, line {e.line}") for e in entries]


def _from_assignment(text: str) -> Setting:
    name, equals, value = text.partition("=")
    if not equals or not name.strip():
        raise ConfigError(text, f"--set {text} must have the form name=value")
    return Setting(name.strip(), value, "--set")


def _merge(settings: Iterable[Setting]) -> dict[str, Setting]:
    """Index the settings by canonical name. If a name occurs more than once, the last setting wins.

    Raises ConfigError if one file gives different values to two names for the same setting, such as
    ``node.id`` and ``broker.id``.
    """
    merged: dict[str, Setting] = {}
    for setting in settings:
        before = merged.get(setting.key)
        if before is not None and before.name != setting.name and before.value != setting.value:
            file = before.origin.rpartition(", line ")[0]
            if file and setting.origin.startswith(file + ", line "):
                raise ConfigError(
                    setting.name,
                    f"{before.name} ({before.origin}) and {setting.name} ({setting.origin}) are "
                    "the same setting: remove one of them",
                )
        merged[setting.key] = setting
    return merged


def _value_error(setting: Setting) -> ConfigError | None:
    """Validate one value in isolation and return the error, if any."""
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
        return "; it looks like a placeholder that was not substituted"
    if isinstance(option.valid, (OneOf, Pattern)):
        return ""  # their messages already list the valid values
    return f"; it must be {option.expected}"


def _combine(errors: list[ConfigError]) -> ConfigError:
    if len(errors) == 1:
        return errors[0]
    lines = (f"\n  {error.message}" for error in errors)
    return ConfigError(errors[0].name, f"{len(errors)} settings are invalid:{''.join(lines)}")


def _with_origins(error: ConfigError, settings: Mapping[str, Setting]) -> ConfigError:
    """Return ``error`` with a message that also says where each setting involved was set."""
    names = [error.name, *error.others, *re.findall(_SETTING_NAME, error.message)]
    involved = {
        settings[name]: None for each in names for name in synonyms_of(each) if name in settings
    }
    if not involved:
        return error
    message = error.message.rstrip(".")
    if len(involved) == 1:
        (setting,) = involved
        label = "" if setting.name in message else f"{setting.name}, "
        return ConfigError(error.name, f"{message} ({label}{setting.origin})")
    origins = "; ".join(f"{setting.name}: {setting.origin}" for setting in involved)
    return ConfigError(error.name, f"{message} ({origins})")


def secret_names(assignments: Iterable[str]) -> list[str]:
    """Return the names of the sensitive settings among ``name=value`` strings."""
    settings = map(_from_assignment, assignments)
    return sorted(
        each.name for each in settings if (option := option_of(each.key)) and option.sensitive
    )
