"""Code generator for message decoders: one flat function per message class and version.

Consecutive fixed-size fields (a "run") and the length that follows them are read with a single
``Struct.unpack_from`` call.

Truncated input is always detected, though not always immediately. Unpacking and indexing raise on
their own. Slices are silently cut short, but the position never moves backwards, so comparing the
final position with the buffer size catches that case.

Two checks limit the memory and time that a frame can consume. Each array's element count is checked
against the remaining bytes before any element is allocated. The total element count of a message is
also capped, because a decoded object is about thirty times larger than its encoding.
"""

from collections.abc import Callable
from struct import Struct as Packer
from struct import error as UnpackError
from typing import Any

from kavka.config.limits import (
    ELEMENTS_PER_MESSAGE_MAX,
    ELEMENTS_PER_RESPONSE_MAX,
    STRING_BYTES_MAX,
)
from kavka.protocol.codegen import (
    LETTERS,
    SourceWriter,
    inline_fields,
    length_letter,
    struct_of,
    tagged_fields,
)
from kavka.protocol.errors import MalformedFrame
from kavka.protocol.primitives import (
    REPLACE_INVALID_UTF8,
    RUN_LETTERS,
    read_uvarint,
    skip_tagged_fields,
)
from kavka.protocol.schema import NEW, Buffer, Field, Message, Struct

_NUMBERS_PER_ELEMENT = 8  # this many numbers in an array count as one element
# Each decoder works on one buffer type. Slicing bytes is fastest, but messages with record data use
# a memoryview so that the records are not copied.
_BYTES = """\
    if type(buf) is not bytes: buf = bytes(buf)
    end = len(buf)"""
_VIEW = """\
    if type(buf) is not memoryview: buf = memoryview(buf)
    end = len(buf)"""
_TAIL = """\
    except (IndexError, UnpackError) as problem:
        raise MalformedFrame(f"{NAME} is truncated") from problem
    if p > end:
        raise MalformedFrame(f"{NAME} is truncated")
    return m"""


def compile_decoder(cls: type[Message], version: int) -> Callable[[Buffer, int], Any]:
    """Compile a function that decodes a message body from a buffer and an offset.

    The function ignores trailing bytes and raises MalformedFrame if the body is not well-formed.
    """
    writer = _DecoderWriter(cls, version)
    writer.names.update(
        MalformedFrame=MalformedFrame,
        NAME=writer.name,
        UnpackError=UnpackError,
        new=object.__new__,
        read_uvarint=read_uvarint,
        skip_tagged_fields=skip_tagged_fields,
    )
    writer.struct(cls, "m")
    writer.flush()
    setup = _VIEW if writer.keeps_views else _BYTES
    is_response = cls.__name__.endswith("Response")
    limit = ELEMENTS_PER_RESPONSE_MAX if is_response else ELEMENTS_PER_MESSAGE_MAX
    head = f"def run(buf, p=0, left={limit}):"
    decoder: Callable[[Buffer, int], Any] = writer.function(head, setup, _TAIL)
    return decoder


def _has_records(cls: type[Struct], version: int) -> bool:
    return any(
        field.kind == "records"
        or (isinstance(field.element, type) and _has_records(field.element, version))
        for field in cls.FIELDS
        if field.present(version)
    )


class _DecoderWriter(SourceWriter):
    """Builder for the Python source of one message decoder.

    ``pending`` lists the fixed-size fields that the next unpack call will read, each as (``struct``
    format character, assignment target).
    """

    def __init__(self, cls: type[Message], version: int) -> None:
        super().__init__(cls, version)
        self.name = f"{cls.__name__} v{version}"
        self.keeps_views = _has_records(cls, version)

    def struct(self, cls: type[Struct], target: str) -> None:
        """Emit code that creates a struct and assigns every one of its fields."""
        self.line(f"{target} = new({self._class(cls)})")
        self._absent_fields(cls, target)
        for field in inline_fields(cls, self.version):
            self._field(field, f"{target}.{field.name}")
        if self.flexible:
            self._tagged_section(cls, target)

    def flush(self) -> None:
        """Emit one unpack call for the pending fixed-size fields."""
        if not self.pending:
            return
        letters = "".join(letter for letter, _ in self.pending)
        targets = ", ".join(target for _, target in self.pending)
        if letters == "B":
            self.line(f"{targets} = buf[p]")
        else:
            comma = "," if len(self.pending) == 1 else ""
            self.line(f"{targets}{comma} = {self.packer('unpack_from', letters)}(buf, p)")
        self.line(f"p += {Packer('>' + letters).size}")
        self.pending.clear()

    def _class(self, cls: type[Struct]) -> str:
        return self.bind(f"C_{cls.__name__}", cls)

    def _absent_fields(self, cls: type[Struct], target: str) -> None:
        for field in cls.FIELDS:
            if field.tag is None and not field.present(self.version):
                self._default(field, f"{target}.{field.name}")
        for field in cls.FIELDS:
            if field.tag is not None:
                self._default(field, f"{target}.{field.name}")

    def _default(self, field: Field, target: str) -> None:
        value = repr(field.default)
        if field.default is NEW:
            value = f"{self._class(struct_of(field))}()" if field.kind == "struct" else "[]"
        self.line(f"{target} = {value}")

    def _field(self, field: Field, target: str) -> None:
        if field.kind in LETTERS:
            self.pending.append((LETTERS[field.kind], target))
        elif field.kind == "struct":
            self._nested(field, target)
        else:
            self._sized(field, target)

    def _nested(self, field: Field, target: str) -> None:
        local = self.fresh("s")
        if not field.nullable(self.version):
            self.struct(struct_of(field), local)
            self.line(f"{target} = {local}")
            return
        marker = self.fresh("n")
        self.pending.append(("b", marker))
        self.flush()
        with self.block(f"if {marker} < 0:"):
            self.line(f"{target} = None")
        with self.block("else:"):
            self.struct(struct_of(field), local)
            self.flush()
            self.line(f"{target} = {local}")

    def _sized(self, field: Field, target: str) -> None:
        count = self.fresh("n")
        if self.flexible:
            self.pending.append(("B", count))
            self.flush()
            branch = "if"
            if field.kind == "records":  # their size usually takes two bytes
                with self.block(f"if {count} > 127 and (high := buf[p]) < 128:"):
                    self.line(f"{count} += high * 128 - 128")
                    self.line("p += 1")
                branch = "elif"
            with self.block(f"{branch} {count} > 127:"):
                self.line(f"{count}, p = read_uvarint(buf, p - 1)")
                if field.kind == "string":  # the Java broker has the same limit
                    with self.block(f"if {count} > {STRING_BYTES_MAX + 1}:"):
                        self._malformed(
                            f"{field.name or 'an element'} exceeds the maximum string length"
                        )
            self.line(f"{count} -= 1")
        else:
            self.pending.append((length_letter(field), count))
            self.flush()
        with self.block(f"if {count} < 0:"):
            if field.nullable(self.version):
                self.line(f"{target} = None")
            else:
                self._malformed(f"{field.name or 'an element'} is null")
        if not field.nullable(self.version):
            self._contents(field, target, count)
            return
        with self.block("else:"):
            self._contents(field, target, count)

    def _contents(self, field: Field, target: str, count: str) -> None:
        if field.kind == "array":
            self._elements(field, target, count)
            return
        end = self.fresh("e")
        expression = f"buf[p:{end}]"
        if field.kind == "string":
            # Like the Java broker, replace invalid UTF-8 instead of rejecting the request.
            expression = (
                f'str({expression}, "utf-8", "{REPLACE_INVALID_UTF8}")'
                if self.keeps_views
                else f'{expression}.decode("utf-8", "{REPLACE_INVALID_UTF8}")'
            )
        elif field.kind == "bytes" and self.keeps_views:
            expression = f"bytes({expression})"
        self.line(f"{end} = p + {count}")
        self.line(f"{target} = {expression}")
        self.line(f"p = {end}")

    def _elements(self, field: Field, target: str, count: str) -> None:
        element = field.element
        smallest = self._smallest(element)
        is_run = isinstance(element, Field) and LETTERS.get(element.kind) in RUN_LETTERS
        cost = f"{count} // {_NUMBERS_PER_ELEMENT}" if is_run else count
        # Both limits share one condition, because this code runs for every nested array.
        with self.block(f"if {count} * {smallest} > end - p or (left := left - {cost}) < 0:"):
            with self.block("if left < 0:"):
                self._malformed(f"{field.name} exceeds the limit on elements per message")
            self._malformed(f"{field.name} has more elements than the frame can hold")
        if isinstance(element, Field) and is_run:
            letter = LETTERS[element.kind]
            runs = self.runs("unpack_from", letter)
            self.line(f"{target} = [*{runs}[{count}](buf, p)]")
            self.line(f"p += {count} * {smallest}")
            return
        items = self.fresh("x")
        self.line(f"{items} = {target} = []")
        fixed = None if isinstance(element, Field) else self._fixed_run(struct_of(field))
        if fixed:
            self._fixed_elements(struct_of(field), fixed, items, count)
            return
        item = self.fresh("o")
        with self.block(f"for _ in range({count}):"):
            if isinstance(element, Field):
                self._field(element, item)
            else:
                self.struct(struct_of(field), item)
            self.flush()
            self.line(f"{items}.append({item})")

    def _fixed_run(self, cls: type[Struct]) -> str | None:
        """Return the ``struct`` format string for ``cls``, or None if its encoded size can vary."""
        fields = inline_fields(cls, self.version)
        if self.flexible or any(field.kind not in LETTERS for field in fields):
            return None
        return "".join(LETTERS[field.kind] for field in fields)

    def _fixed_elements(self, cls: type[Struct], letters: str, items: str, count: str) -> None:
        item, end = self.fresh("o"), self.fresh("e")
        targets = "".join(f"{item}.{field.name}, " for field in inline_fields(cls, self.version))
        values = self.fresh("v")
        self.line(f"{end} = p + {count} * {Packer('>' + letters).size}")
        unpack = self.packer("iter_unpack", letters)
        with self.block(f"for {values} in {unpack}(buf[p:{end}]):"):
            self.line(f"{item} = new({self._class(cls)})")
            self._absent_fields(cls, item)
            self.line(f"{targets} = {values}")
            self.line(f"{items}.append({item})")
        self.line(f"p = {end}")

    def _tagged_section(self, cls: type[Struct], target: str) -> None:
        count = self.fresh("n")
        self.pending.append(("B", count))
        self.flush()
        fields = tagged_fields(cls, self.version)
        with self.block(f"if {count}:"):
            with self.block(f"if {count} > 127:"):
                self.line(f"{count}, p = read_uvarint(buf, p - 1)")
            with self.block(f"if (left := left - {count}) < 0:"):
                self._malformed("the tagged fields exceed the limit on elements per message")
            if not fields:
                self.line(f"p = skip_tagged_fields(buf, p, {count})")
                return
            tag, end = self.fresh("t"), self.fresh("e")
            with self.block(f"for _ in range({count}):"):
                self.line(f"{tag}, p = read_uvarint(buf, p)")
                self.line(f"{end}, p = read_uvarint(buf, p)")
                self.line(f"{end} += p")
                for index, field in enumerate(fields):
                    branch = "elif" if index else "if"
                    with self.block(f"{branch} {tag} == {field.tag}:"):
                        self._tagged_field(field, f"{target}.{field.name}")
                with self.block("else:"):
                    self.line(f"p = {end}")
                with self.block(f"if p != {end}:"):
                    self._malformed("a tagged field does not match its declared size")

    def _tagged_field(self, field: Field, target: str) -> None:
        self._field(field, target)
        self.flush()

    def _smallest(self, element: type[Struct] | Field | None) -> int:
        """Return the minimum encoded size of an array element.

        The result is at least 1, so that the size of the frame always limits the number of
        elements.
        """
        if isinstance(element, Field):
            return self._smallest_field(element)
        assert element is not None
        fields = inline_fields(element, self.version)
        total = sum(map(self._smallest_field, fields)) + self.flexible
        assert total > 0, f"{element.__name__} has no fields in version {self.version}"
        return total

    def _smallest_field(self, field: Field) -> int:
        if field.kind in LETTERS:
            return Packer(">" + LETTERS[field.kind]).size
        if field.kind == "struct":
            return 1 if field.nullable(self.version) else self._smallest(field.element)
        if self.flexible:
            return 1
        return 2 if field.kind == "string" else 4

    def _malformed(self, reason: str) -> None:
        self.line(f"raise MalformedFrame({f'{self.name}: {reason}'!r})")
