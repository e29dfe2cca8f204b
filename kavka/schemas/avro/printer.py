"""Printing of an Avro schema as JSON text, in regular or normalized form.

The regular form orders attributes as Avro's Java library does. Unlike Avro's Parsing Canonical
Form, both forms keep ``doc`` attributes, defaults, aliases and custom properties.
"""

from collections.abc import Iterable
from typing import Any

from kavka.schemas import json_text
from kavka.schemas.avro.model import NO_DEFAULT, PRIMITIVES, Field, Type
from kavka.schemas.errors import InvalidSchema, show


def print_schema(root: Type, defined: Iterable[Type], *, normalize: bool) -> str:
    """Return the JSON text of the schema whose top-level type is ``root``.

    The named types in ``defined`` are written out in full. Other named types, which come from
    referenced schemas, appear only by name.
    """
    document = _Printer(defined, normalize).type(root, "")
    json_text.check_nesting(document)  # a type that is used before its definition moves there
    return json_text.dumps(document)


def named_types(root: Type) -> set[Type]:
    """Return the named types that a schema uses. Raises InvalidSchema if a name has two meanings.

    A schema that is referenced on two paths may have been parsed twice, so names can repeat.
    """
    seen: set[Type] = set()
    definitions: dict[str, Any] = {}
    pending = [root]
    while pending:
        avro = pending.pop()
        if avro in seen:
            continue
        seen.add(avro)
        pending += [*avro.children, *(field.type for field in avro.fields.values())]
        if avro.name:
            definition = _Printer([avro], normalize=True).type(avro, "")
            if definitions.setdefault(avro.name, definition) != definition:
                raise InvalidSchema(f"the type {show(avro.name)} has two different definitions")
    return {each for each in seen if each.name}


class _Printer:
    def __init__(self, defined: Iterable[Type], normalize: bool) -> None:
        self._defined = set(defined)
        self._printed: set[str] = set()
        self._normalize = normalize

    def type(self, avro: Type, namespace: str) -> Any:
        if avro in self._defined and avro.name not in self._printed:
            self._printed.add(avro.name)
            return self._definition(avro, namespace)
        if avro.name:
            return self._name(avro.name, namespace)
        children = [self.type(child, namespace) for child in avro.children]
        if avro.kind == "union":
            return children
        node: dict[str, Any] = {"type": avro.kind}
        if children:
            node["items" if avro.kind == "array" else "values"] = children[0]
        node |= self._value(avro.properties)
        return node if len(node) > 1 else avro.kind

    def _name(self, full_name: str, namespace: str) -> str:
        own_namespace, _, name = full_name.rpartition(".")
        is_local = own_namespace == namespace and name not in PRIMITIVES
        return name if is_local and not self._normalize else full_name

    def _definition(self, avro: Type, namespace: str) -> dict[str, Any]:
        kind = "error" if avro.is_error else avro.kind
        node: dict[str, Any]
        if self._normalize:
            node = {"name": avro.name, "type": kind}
        else:
            node = {"type": kind, "name": avro.short_name}
        if avro.namespace != namespace and "." not in node["name"]:
            node["namespace"] = avro.namespace
        if avro.doc is not None:
            node["doc"] = avro.doc
        if avro.kind == "record":
            node["fields"] = [self._field(field, avro.namespace) for field in avro.fields.values()]
        elif avro.kind == "fixed":
            node["size"] = avro.size
        else:
            node["symbols"] = avro.symbols
            if avro.default_symbol is not None:
                node["default"] = avro.default_symbol
        # An alias without a namespace needs a leading dot. Otherwise, a parser would place it in
        # the namespace of the type.
        aliases = [
            f".{alias}"
            if avro.namespace and "." not in alias
            else self._name(alias, avro.namespace)
            for alias in avro.aliases
        ]
        return {**node, **self._value(avro.properties), **self._aliases(aliases)}

    def _field(self, field: Field, namespace: str) -> dict[str, Any]:
        node = {"name": field.name, "type": self.type(field.type, namespace)}
        if field.doc is not None:
            node["doc"] = field.doc
        if field.default is not NO_DEFAULT:
            node["default"] = self._value(field.default)
        if field.order != "ascending":
            node["order"] = field.order
        return {**node, **self._aliases(list(field.aliases)), **self._value(field.properties)}

    def _aliases(self, aliases: list[str]) -> dict[str, list[str]]:
        if not aliases:
            return {}
        return {"aliases": sorted(set(aliases)) if self._normalize else aliases}

    def _value(self, value: Any) -> Any:
        return json_text.loads(json_text.dumps(value, sort_keys=True)) if self._normalize else value
