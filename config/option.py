"""The definition of a setting, and the parsing and validation of its value.

Tables of ``Option`` drive the loader, DescribeConfigs, AlterConfigs and ``kavka configs``. Error
messages match those of Kafka's ``ConfigDef``, so that users can search for them.
"""

import re
from collections.abc import Callable, Iterable
from enum import Enum, IntEnum
from typing import Final, NamedTuple

type Value = bool | int | float | str | tuple[str, ...] | None
"""A parsed value. A LIST is a tuple of strings, and an unset value is None."""


class ConfigType(IntEnum):
    """A setting's type, with its code in DescribeConfigs v3 and later (KIP-569)."""

    UNKNOWN = 0
    BOOLEAN = 1
    STRING = 2
    INT = 3
    SHORT = 4
    LONG = 5
    DOUBLE = 6
    LIST = 7
    CLASS = 8
    PASSWORD = 9


class Importance(IntEnum):
    """A setting's importance, which orders the output of ``kavka configs``."""

    HIGH = 0
    MEDIUM = 1
    LOW = 2


class Dynamic(Enum):
    """A broker setting's dynamic update mode (KIP-226)."""

    READ_ONLY = "read-only"
    PER_BROKER = "per-broker"
    CLUSTER_WIDE = "cluster-wide"


class ConfigError(Exception):
    """An invalid configuration. The message explains the problem to the user.

    ``name`` is the offending setting, and ``others`` are the settings that it conflicts with.
    """

    def __init__(self, name: str, message: str, others: Iterable[str] = ()) -> None:
        super().__init__(message)
        self.name = name
        self.message = message
        self.others = tuple(others)


class UnknownOptionError(ConfigError):
    """An error for an unknown setting name.

    It has its own class because Kafka uses different error codes for unknown names and invalid
    values.
    """


def invalid(name: str, value: object, reason: str) -> ConfigError:
    """Build an error in the format of Kafka's ``ConfigException(name, value, reason)``."""
    return ConfigError(name, f"Invalid value {value} for configuration {name}: {reason}")


# -- validators ---------------------------------------------------------------------------


class Range:
    """Validator for a number within inclusive bounds."""

    def __init__(self, minimum: float, maximum: float | None = None) -> None:
        self.minimum = minimum
        self.maximum = maximum

    def check(self, name: str, value: Value) -> None:
        if not isinstance(value, (int, float)):
            raise invalid(name, "null" if value is None else value, "Value must be non-null")
        if not value >= self.minimum:
            raise invalid(name, value, f"Value must be at least {self.minimum}")
        if self.maximum is not None and not value <= self.maximum:
            raise invalid(name, value, f"Value must be no more than {self.maximum}")

    def __str__(self) -> str:
        if self.maximum is None:
            return f"[{self.minimum},...]"
        return f"[{self.minimum},...,{self.maximum}]"


class OneOf:
    """Validator for a string from a fixed set."""

    def __init__(self, *words: str) -> None:
        self.words = words

    def check(self, name: str, value: Value) -> None:
        if value not in self.words:
            shown = "null" if value is None else value
            raise invalid(name, shown, f"String must be one of: {', '.join(self.words)}")

    def __str__(self) -> str:
        return f"[{', '.join(self.words)}]"


class ListOf(OneOf):
    """Validator for a list of strings from a fixed set."""

    def check(self, name: str, value: Value) -> None:
        assert isinstance(value, tuple)
        for member in value:
            super().check(name, member)


class Pattern:
    """Validator that matches a string, or a comma-joined list, against a regular expression.

    ``shown`` describes the valid values in listings. ``reason`` is the error message, which can use
    ``{name}`` and ``{value}``.
    """

    def __init__(self, pattern: str, shown: str, reason: str) -> None:
        self._pattern = pattern
        self._shown = shown
        self._reason = reason

    def check(self, name: str, value: Value) -> None:
        if value is None:
            return
        text = ",".join(value) if isinstance(value, tuple) else str(value)
        if not re.fullmatch(self._pattern, text):
            # Match the format of Java's List.toString.
            shown = f"[{', '.join(value)}]" if isinstance(value, tuple) else text
            raise invalid(name, shown, self._reason.format(name=name, value=text))

    def __str__(self) -> str:
        return self._shown


type Validator = Range | OneOf | ListOf | Pattern

# -- options ------------------------------------------------------------------------------


class Option(NamedTuple):
    """The definition of one setting (Kafka's ``ConfigDef.ConfigKey``)."""

    name: str
    type: ConfigType
    default: Value
    valid: Validator | None
    importance: Importance
    dynamic: Dynamic
    doc: str
    broker_key: str | None = None
    """For a topic setting, the broker setting that supplies its default."""
    since: str = ""
    """The Kafka release that added the setting, if it is later than 2.3.

    The value is "kavka" for Kavka's own settings.
    """
    effective: bool = True
    """False if the setting is accepted, validated and described, but has no effect in Kavka."""

    @property
    def sensitive(self) -> bool:
        """Whether the value must never be shown."""
        return self.type is ConfigType.PASSWORD

    def parse(self, text: str | None) -> Value:
        """Parse and validate a value from a file or a request.

        Raises ConfigError with Kafka's message.
        """
        value = None if text is None else _PARSERS[self.type](self.name, text.strip())
        if self.valid is not None:
            self.valid.check(self.name, value)
        return value

    @property
    def expected(self) -> str:
        """A description of the valid values, for error messages and listings."""
        match self.valid:
            case ListOf(words=words):
                return f"a list of {', '.join(words)}"
            case OneOf(words=words):
                return f"one of {', '.join(words)}"
            case Range(minimum=minimum, maximum=maximum):
                kind = _TYPE_DESCRIPTIONS[self.type]
                if maximum is None:
                    return f"{kind} of at least {minimum}"
                return f"{kind} from {minimum} to {maximum}"
            case Pattern():
                return str(self.valid)
            case None:
                return _TYPE_DESCRIPTIONS[self.type]

    @property
    def default_text(self) -> str | None:
        """The default, formatted as in DescribeConfigs."""
        return render(self.default)


INT_MAX: Final = 2**31 - 1
LONG_MAX: Final = 2**63 - 1
DOUBLE_MAX: Final = 1.7976931348623157e308


_TYPE_DESCRIPTIONS: Final = {
    ConfigType.UNKNOWN: "a string",
    ConfigType.BOOLEAN: "true or false",
    ConfigType.STRING: "a string",
    ConfigType.INT: "a whole number",
    ConfigType.SHORT: "a whole number",
    ConfigType.LONG: "a whole number",
    ConfigType.DOUBLE: "a number",
    ConfigType.LIST: "a comma-separated list",
    ConfigType.CLASS: "a class name",
    ConfigType.PASSWORD: "a secret",
}


def _integer_parser(label: str, bits: int) -> Callable[[str, str], Value]:
    bound = 1 << (bits - 1)

    def parse(name: str, text: str) -> Value:
        digits = text[1:] if text[:1] in ("+", "-") else text
        # int() would accept "1_000", which Kafka rejects, and is slow on very long input.
        if digits.isascii() and digits.isdigit() and len(digits) < 100:
            number = int(text)
            if -bound <= number < bound:
                return number
        raise invalid(name, text, f"Not a number of type {label}")

    return parse


def _parse_double(name: str, text: str) -> Value:
    if not re.fullmatch(r"[+-]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][+-]?[0-9]+)?[dDfF]?", text):
        raise invalid(name, text, "Not a number of type DOUBLE")
    return float(text.rstrip("dDfF"))


def _parse_boolean(name: str, text: str) -> Value:
    word = text.lower()
    if word not in ("true", "false"):
        raise invalid(name, text, "Expected value to be either true or false")
    return word == "true"


def _parse_list(_name: str, text: str) -> Value:
    return tuple(re.split(r"\s*,\s*", text)) if text else ()


def _parse_text(_name: str, text: str) -> Value:
    return text


_PARSERS: Final[dict[ConfigType, Callable[[str, str], Value]]] = {
    ConfigType.UNKNOWN: _parse_text,
    ConfigType.BOOLEAN: _parse_boolean,
    ConfigType.STRING: _parse_text,
    ConfigType.INT: _integer_parser("INT", 32),
    ConfigType.SHORT: _integer_parser("SHORT", 16),
    ConfigType.LONG: _integer_parser("LONG", 64),
    ConfigType.DOUBLE: _parse_double,
    ConfigType.LIST: _parse_list,
    ConfigType.CLASS: _parse_text,
    ConfigType.PASSWORD: _parse_text,
}


def render(value: Value) -> str | None:
    """Format a value like Kafka's ``ConfigDef.convertToString``. None stays None."""
    if value is None or isinstance(value, str):
        return value
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int):
        return str(value)
    if isinstance(value, float):
        return java_double(value)
    return ",".join(value)


def java_double(value: float) -> str:
    """Format a number like Java's ``Double.toString``.

    Magnitudes from 0.001 up to, but excluding, 10^7 use decimal notation. Others use scientific
    notation, such as ``1.5E-4``.
    """
    if value == 0 or 1e-3 <= abs(value) < 1e7:
        return repr(value)
    mantissa, _, exponent = format(value, ".17e").partition("e")
    for digits in range(1, 18):
        candidate = format(value, f".{digits}e")
        if float(candidate) == value:
            mantissa, _, exponent = candidate.partition("e")
            break
    return f"{mantissa}E{int(exponent)}"


def table(options: Iterable[Option]) -> dict[str, Option]:
    """Index options by name, asserting that the names are unique."""
    result: dict[str, Option] = {}
    for option in options:
        assert option.name not in result, option.name
        result[option.name] = option
    return result


AT_LEAST_0: Final = Range(0)
AT_LEAST_1: Final = Range(1)
CLEANUP_POLICIES: Final = ListOf("compact", "delete")
COMPRESSION_TYPES: Final = OneOf("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer")
TIMESTAMP_TYPES: Final = OneOf("CreateTime", "LogAppendTime")
GZIP_LEVELS: Final = Pattern(
    "-1|[1-9]", "a level from 1 to 9, or -1", "Value must be between 1 and 9 or equal to -1"
)
LZ4_LEVELS: Final = Range(1, 17)
ZSTD_LEVELS: Final = Range(-131072, 22)
KAFKA_VERSION: Final = Pattern(
    r"(0\.(8\.[012]|9\.0|10\.[012]|11\.0)|1\.[01]|[234]\.\d)(\.\d+)*(-IV\d)?",
    "a Kafka version, such as 0.10.2 or 2.3-IV1",
    "Version `{value}` is not a valid version",
)
