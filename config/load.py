"""The configuration loader, shared by ``kavka serve``, embedded brokers and the test fixture.

Sources, from lowest to highest precedence: ``KAVKA_DEFAULT_*`` variables, ``server.properties``,
the variables of Kafka's container images (if enabled), ``KAVKA_CFG_*`` variables, ``--set``.
One file of those images ranks above their variables; see ``image_files``.

Every setting is applied, rejected or named in a warning. As in Kafka, an unknown name does not
prevent startup, unless ``image_security`` objects. All invalid values are reported together, each
with its origin.
"""

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from kavka.config import notices
from kavka.config.broker import BrokerConfig
from kavka.config.option import ConfigError, OneOf, Option, Pattern
from kavka.config.options import Setting, option_of, read_settings, synonyms_of

if TYPE_CHECKING:
    from kavka.config.images import ImageEnvironment

_ADVICE: Final = "; check --config"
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


class ContainerFile(NamedTuple):
    """What became of a container's settings file. It is empty without Kafka's variables."""

    notes: tuple[str, ...] = ()
    """Messages to show at startup."""
    adopted: tuple[str, ...] | None = None
    """The names for :func:`file_adoption.record`, or None if the file needs no record."""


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

    ``kafka_env``, or ``KAVKA_KAFKA_ENV=true`` in ``environment``, enables the variables and files
    of Kafka's container images. Raises ConfigError with one line for each problem.
    """
    return _read(path, environment, assignments, kafka_env=kafka_env, is_for_start=False)[0]


def read_for_start(
    path: str | os.PathLike[str] | None,
    environment: Mapping[str, str] | None,
    assignments: Iterable[str],
    *,
    kafka_env: bool,
) -> tuple[LoadedConfig, ContainerFile]:
    """Return the result of :func:`read`, and what a starting broker must know of its file.

    It also raises ConfigError if a container would serve without a security setting that it was
    given. A tool in the container is spared that, because it does not know the broker's arguments.
    """
    return _read(path, environment, assignments, kafka_env=kafka_env, is_for_start=True)


def _read(
    path: str | os.PathLike[str] | None,
    environment: Mapping[str, str] | None,
    assignments: Iterable[str],
    *,
    kafka_env: bool,
    is_for_start: bool,
) -> tuple[LoadedConfig, ContainerFile]:
    from kavka.config import images, variables  # embedded brokers need neither

    environment = environment or {}
    own = [*variables.settings(environment), *map(_from_assignment, assignments)]
    given = None if path is None else os.fspath(path)
    if kafka_env or variables.kafka_env_enabled(environment):
        return _read_as_image(given, environment, own, is_for_start=is_for_start)
    from_file = [] if given is None else read_settings(given, _ADVICE)
    image = images.disabled(environment)
    loaded = _assemble([*from_file, *own], image, environment, has_file=given is not None)
    return loaded, ContainerFile()


def _read_as_image(
    given: str | None, environment: Mapping[str, str], own: Sequence[Setting], *, is_for_start: bool
) -> tuple[LoadedConfig, ContainerFile]:
    """Build a configuration with the variables and the files of Kafka's images."""
    from kavka.config import (
        file_adoption,
        image_files,
        image_retention,
        image_security,
        image_variables,
        images,
    )

    environment, unreadable = images.with_secrets(environment)
    warnings = [f"WARNING: {each} is NOT applied: {why}" for each, why in unreadable.items()]
    image = images.read(environment)
    path, found = given, None
    if path is None and image.is_broker:
        path = images.mounted_file()
        found = image_files.find(environment) if path is None else None
        if path is not None or found is not None:
            image = images.with_kafkas_retention(image)
    sources = file_adoption.Sources([], [*image.settings, *own])
    if found is not None and found.overrides_variables:
        sources = file_adoption.Sources(image.settings, own)

    from_file: Sequence[Setting]
    recorded = None
    if found is None:
        from_file = [] if path is None else read_settings(path, _ADVICE)
    else:
        path = found.path
        adoption = file_adoption.adopt(found, sources, environment)
        from_file, recorded = adoption.settings, adoption.recorded
        warnings += adoption.warnings
    settings = [*sources.weaker, *from_file, *sources.stronger]
    loaded = _assemble(settings, image, environment, has_file=path is not None)
    if is_for_start and image.is_broker:
        unread = list(image_files.unapplied(environment, path))
        unapplied = [
            *image_security.misspelled(settings),
            *unread,
            *image_variables.unapplied(loaded.config, environment, image.settings, unreadable),
        ]
        may_win_in_kafka = path in (given, images.BITNAMI_FILE, image_files.APPENDED_FILE)
        wins_here = found is not None and found.overrides_variables
        if may_win_in_kafka and not wins_here:
            unapplied += image_security.overridden(from_file, image.settings)
        if path == images.BITNAMI_FILE:
            unapplied += image_security.overridden_defaults(from_file, image.settings)
        image_security.require(loaded.config, unapplied, {each.key for each in own})
        chosen = settings if given is not None else (*image.settings, *own)
        image_retention.require(loaded.config, unread, {each.key for each in chosen})
    warnings += image_files.unread_settings(environment, path)
    warnings += image_files.unsupported(environment)
    loaded = loaded._replace(source_warnings=(*warnings, *loaded.source_warnings))
    notes = () if path is None else notices.file_in_use(path, from_file, sources.stronger)
    return loaded, ContainerFile(notes, recorded)


def _assemble(
    settings: Iterable[Setting],
    image: "ImageEnvironment",
    environment: Mapping[str, str],
    *,
    has_file: bool,
) -> LoadedConfig:
    """Build a configuration from ``settings``, of which the last wins, and the image's defaults."""
    from kavka.config import images, variables, volumes

    explicit = _merge(settings)
    own_defaults = variables.defaults(environment, explicit, localhost=not image.advertises_host)
    loaded = _build(explicit, _merge((*own_defaults, *image.defaults)), environment)
    config = loaded.config
    warnings = [*image.warnings, *loaded.source_warnings, *notices.overridden(config, explicit)]
    if image.is_enabled:
        config, sasl_warnings = images.with_sasl_users(config, environment)
        warnings += sasl_warnings
    config.image_defaults = frozenset(each.key for each in own_defaults).difference(explicit)
    warnings += variables.abandoned_data(environment, config)
    warnings += volumes.warnings(environment, config.log_dirs)
    if has_file:
        warnings += notices.replication_factor(config)
    return LoadedConfig(config, tuple(warnings), loaded.unused_warnings)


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
