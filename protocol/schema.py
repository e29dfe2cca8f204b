"""The building blocks for declaring protocol messages as typed classes.

One class serves as the wire schema, the constructor and the Python type::

    class PartitionProduceData(Struct):
        index: int = int32()
        records: Buffer | None = record_data(nullable=True)

    class ProduceRequest(Message, key=0, versions=(0, 13), flexible=9):
        transactional_id: str | None = string(since=3, nullable=True, default=None)
        acks: int = int16()
        ...

Field names (in snake_case), order, version ranges and defaults follow Kafka's message definitions
in ``clients/src/main/resources/common/message``. The ``codec`` module compiles the declarations
into encoders and decoders.

Encoding silently omits fields that the target version does not have, so a handler can build one
response for all client versions. Decoding gives such fields their default values. A tagged struct
that was not sent decodes to None, not to a struct of defaults.
"""

from collections.abc import Callable
from typing import (
    TYPE_CHECKING,
    Any,
    ClassVar,
    Final,
    Literal,
    Protocol,
    dataclass_transform,
    overload,
)

type Buffer = bytes | bytearray | memoryview

ZERO_UUID: Final = bytes(16)
NEWEST: Final = 32767  # the largest int16, used as an open-ended upper version bound
_BEFORE_COMPILING: Final = 8  # instances of a class created before its constructor is compiled


class _New:
    """Marker for a mutable default (an empty list or a struct) that is created per instance."""

    def __repr__(self) -> str:
        return "NEW"


NEW: Final = _New()


class Field:
    """The declaration of one field of a protocol message.

    All version numbers are versions of the message that contains the field. ``nullable_since`` is
    the first version that allows null, or None if no version does. ``tag`` is the number of a
    tagged field; tagged fields exist only in flexible versions. For a nested struct, ``element`` is
    the struct's class. For an array, ``element`` is the element type: a struct class or another
    ``Field``.
    """

    __slots__ = ("default", "element", "kind", "name", "nullable_since", "since", "tag", "until")

    def __init__(
        self,
        kind: str,
        since: int = 0,
        until: int = NEWEST,
        nullable: bool = False,
        nullable_since: int | None = None,
        tag: int | None = None,
        default: object = None,
        element: type[Struct] | Field | None = None,
    ) -> None:
        self.name = ""
        self.kind = kind
        self.since = since
        self.until = until
        self.nullable_since = since if nullable else nullable_since
        self.tag = tag
        self.default = default
        self.element = element

    def present(self, version: int) -> bool:
        return self.since <= version <= self.until

    def nullable(self, version: int) -> bool:
        return self.nullable_since is not None and version >= self.nullable_since

    def __repr__(self) -> str:
        return f"<{self.kind} {self.name}>"


class StructType(type):
    """Metaclass that turns declared fields into slots and a ``FIELDS`` tuple in wire order."""

    def __new__(
        mcs, name: str, bases: tuple[type, ...], namespace: dict[str, Any], **options: Any
    ) -> StructType:
        # Fields cannot be inherited, because their order on the wire would be ambiguous.
        assert not any(getattr(base, "FIELDS", ()) for base in bases), f"{name} extends a struct"
        fields = []
        for key, value in list(namespace.items()):
            if isinstance(value, Field):
                value.name = key
                fields.append(value)
                del namespace[key]
        namespace["FIELDS"] = tuple(fields)
        namespace["__slots__"] = tuple(field.name for field in fields)
        return super().__new__(mcs, name, bases, namespace, **options)


@dataclass_transform(kw_only_default=True, eq_default=False)
class Struct(metaclass=StructType):
    """A mutable group of fields. The constructor takes keyword arguments, all of them optional."""

    FIELDS: ClassVar[tuple[Field, ...]]

    if not TYPE_CHECKING:
        _instances = 0

        def __init__(self, **values: object) -> None:
            # Compile a constructor only once the class is used often. Compiling costs as much as
            # initializing dozens of objects, and during startup many classes are used once or
            # twice.
            cls = type(self)
            cls._instances += 1
            if cls._instances > _BEFORE_COMPILING or values.keys() - cls.__slots__:
                cls.__init__ = _compile_init(cls)
                cls.__init__(self, **values)
                return
            for field in cls.FIELDS:
                value = values.get(field.name, field.default)
                if value is NEW:
                    value = field.element() if field.kind == "struct" else []
                setattr(self, field.name, value)

    def __eq__(self, other: object) -> bool:
        if type(other) is not type(self):
            return NotImplemented
        return all(getattr(self, f.name) == getattr(other, f.name) for f in self.FIELDS)

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        parts = []
        for field in self.FIELDS:
            value = getattr(self, field.name)
            if field.kind in ("bytes", "records") and value is not None:
                # Show only the length: record data would flood the log, and credentials are secret.
                parts.append(f"{field.name}=<{len(value)} bytes>")
            else:
                parts.append(f"{field.name}={value!r}")
        return f"{type(self).__name__}({', '.join(parts)})"


class Message(Struct):
    """A top-level struct that is sent over the wire or stored.

    The class argument ``key`` is the API key of a request or response; stored records and headers
    have none. ``versions`` is the first and last declared version. ``flexible`` is the first
    version with compact lengths and tagged fields (KIP-482), or None if there is no such version.
    """

    API_KEY: ClassVar[int | None]
    MIN_VERSION: ClassVar[int]
    MAX_VERSION: ClassVar[int]
    FLEXIBLE_SINCE: ClassVar[int]
    ENCODERS: ClassVar[dict[int, Callable[[Any], bytes]]]
    DECODERS: ClassVar[dict[int, Callable[[Buffer, int], Any]]]

    def __init_subclass__(
        cls, *, versions: tuple[int, int], key: int | None = None, flexible: int | None = None
    ) -> None:
        cls.API_KEY = key
        cls.MIN_VERSION, cls.MAX_VERSION = versions
        cls.FLEXIBLE_SINCE = NEWEST + 1 if flexible is None else flexible
        cls.ENCODERS = {}
        cls.DECODERS = {}

    @classmethod
    def is_flexible(cls, version: int) -> bool:
        return version >= cls.FLEXIBLE_SINCE


def _compile_init(cls: type[Struct]) -> Callable[..., None]:
    """Generate the constructor of a struct class. Mutable defaults are created per instance."""
    names: dict[str, Any] = {"NEW": NEW}
    parameters, body = ["self"], []
    if cls.FIELDS:
        parameters.append("*")
    for field in cls.FIELDS:
        value = name = field.name
        if field.default is NEW:
            expression = "[]"
            if field.kind == "struct":
                expression = f"_{name}()"
                names[f"_{name}"] = field.element
            value = f"{expression} if {name} is NEW else {name}"
        parameters.append(f"{name}={field.default!r}")
        body.append(f"    self.{name} = {value}")
    source = [f"def __init__({', '.join(parameters)}):", *(body or ["    pass"])]
    exec("\n".join(source), names)
    init: Callable[..., None] = names["__init__"]
    init.__qualname__ = f"{cls.__qualname__}.__init__"
    return init


if TYPE_CHECKING:  # Protocol classes are slow to create and not needed at run time

    class _Scalar[T](Protocol):
        def __call__(
            self,
            *,
            since: int = 0,
            until: int = NEWEST,
            tag: int | None = None,
            default: Any = ...,
        ) -> T: ...

    class _Sized[T](Protocol):
        """A function that declares a field of a length-prefixed type, such as ``string``.

        Such a field can be nullable, because null is encoded as a special length.
        """

        @overload
        def __call__(
            self, *, since: int = 0, until: int = NEWEST, tag: int | None = None, default: Any = ...
        ) -> T: ...
        @overload
        def __call__(
            self,
            *,
            nullable: Literal[True],
            since: int = 0,
            until: int = NEWEST,
            tag: int | None = None,
            default: Any = ...,
        ) -> T | None: ...
        @overload
        def __call__(
            self,
            *,
            nullable_since: int,
            since: int = 0,
            until: int = NEWEST,
            tag: int | None = None,
            default: Any = ...,
        ) -> T | None: ...


def _specifier(kind: str, zero: object) -> Any:
    def specify(*, default: object = zero, **options: Any) -> Field:
        return Field(kind, default=default, **options)

    specify.__name__ = kind
    return specify


# The specifiers are typed as returning the value of the field they declare, so that `index: int =
# int32()` type-checks and the constructor argument is optional.
boolean: Final[_Scalar[bool]] = _specifier("bool", False)
int8: Final[_Scalar[int]] = _specifier("int8", 0)
int16: Final[_Scalar[int]] = _specifier("int16", 0)
uint16: Final[_Scalar[int]] = _specifier("uint16", 0)
int32: Final[_Scalar[int]] = _specifier("int32", 0)
uint32: Final[_Scalar[int]] = _specifier("uint32", 0)
int64: Final[_Scalar[int]] = _specifier("int64", 0)
float64: Final[_Scalar[float]] = _specifier("float64", 0.0)
uuid: Final[_Scalar[bytes]] = _specifier("uuid", ZERO_UUID)
string: Final[_Sized[str]] = _specifier("string", "")
binary: Final[_Sized[bytes]] = _specifier("bytes", b"")
# Decodes to a zero-copy view of the receive buffer.
record_data: Final[_Sized[Buffer]] = _specifier("records", None)


@overload
def array[T](
    element: Callable[..., T], *, since: int = 0, until: int = NEWEST, tag: int | None = None
) -> list[T]: ...
@overload
def array[T](
    element: Callable[..., T],
    *,
    nullable: Literal[True],
    since: int = 0,
    until: int = NEWEST,
    default: None = ...,
) -> list[T] | None: ...
@overload
def array[T](
    element: Callable[..., T],
    *,
    nullable_since: int,
    since: int = 0,
    until: int = NEWEST,
    default: None = ...,
) -> list[T] | None: ...
def array(element: Callable[..., Any], *, default: Any = NEW, **options: Any) -> Any:
    """Declare an array of structs or of a primitive type, such as ``array(int32)``."""
    return Field(
        "array",
        default=default,
        element=element if isinstance(element, type) else element(),
        **options,
    )


@overload
def nested[S: "Struct"](element: type[S], *, since: int = 0, until: int = NEWEST) -> S: ...
@overload
def nested[S: "Struct"](
    element: type[S], *, tag: int, nullable: bool = False, since: int = 0, until: int = NEWEST
) -> S | None: ...
@overload
def nested[S: "Struct"](
    element: type[S], *, nullable: Literal[True], since: int = 0, until: int = NEWEST
) -> S | None: ...
def nested[S: "Struct"](element: type[S], **options: Any) -> Any:
    """Declare a nested struct. It defaults to None if it is nullable or tagged."""
    optional = options.get("tag") is not None or options.get("nullable", False)
    return Field("struct", default=None if optional else NEW, element=element, **options)
