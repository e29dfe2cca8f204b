"""The names that Confluent's registry gives to incompatible changes of a JSON schema.

They describe the step from the writer's schema to the reader's. No verdict depends on them.
"""

import re
from contextlib import suppress
from typing import Any, Literal

from kavka.schemas.incompatibility import Incompatibility
from kavka.schemas.json_schema.keywords import Keywords
from kavka.schemas.json_schema.values import is_multiple
from kavka.schemas.limits import LimitExceeded


def renamed(reasons: list[Incompatibility], name: str | None) -> list[Incompatibility]:
    """Give the first of a subschema's reasons the name of the change around it, if there is one."""
    if not reasons or name is None:
        return reasons
    return [reasons[0]._replace(type=name), *reasons[1:]]


def of_keyword(reader: Keywords, writer: Keywords, keyword: str) -> str | None:
    """Name a stricter keyword, such as ``MAX_LENGTH_DECREASED``."""
    if keyword == "contains":
        return None
    name = re.sub("(?=[A-Z])", "_", keyword).upper()
    if writer.get(keyword, False) is False:
        return f"{name}_ADDED"
    if "MAX" in name:
        return f"{name}_DECREASED"
    if "MIN" in name:
        return f"{name}_INCREASED"
    with suppress(LimitExceeded):  # numbers too far apart to divide
        if keyword == "multipleOf" and is_multiple(reader[keyword], writer[keyword]):
            return "MULTIPLE_OF_EXPANDED"
    return f"{name}_CHANGED"


def of_types(reader: Keywords, writer: Keywords) -> str:
    """Name a ``type`` that lacks one of the writer's."""
    read, written = reader.get("type"), writer.get("type")
    if read == "integer" and written == "number":
        return "TYPE_NARROWED"
    if isinstance(read, list) and isinstance(written, list):
        has_fewer = len(read) < len(written)
        return "SUM_TYPE_NARROWED" if has_fewer else "COMBINED_TYPE_SUBSCHEMAS_CHANGED"
    return "TYPE_CHANGED"


def of_rest(what: Literal["PROPERTIES", "ITEMS"], read: Any, written: Any) -> str | None:
    """Name a stricter subschema for the properties or items that are not listed."""
    if read is False:
        return f"ADDITIONAL_{what}_REMOVED"
    if written is True:
        return f"ADDITIONAL_{what}_NARROWED"
    return None


def of_later_items(read: Any, written: Any, *, is_tuple: bool) -> str | None:
    """Name a stricter subschema for the items after a tuple's, or for all items of a list."""
    if is_tuple or read is False:
        return of_rest("ITEMS", read, written)
    return "SCHEMA_ADDED" if written is True else None


def of_member(
    what: Literal["PROPERTY", "ITEM"], read: Any, written: Any, *, is_added: bool, is_removed: bool
) -> str | None:
    """Name a property or item that only one side lists, given the subschemas that apply to it."""
    if is_added and written is True:
        return f"{what}_ADDED_TO_OPEN_CONTENT_MODEL"
    if is_added:
        return f"{what}_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL"
    if is_removed and read is False:
        return f"{what}_REMOVED_FROM_CLOSED_CONTENT_MODEL"
    if is_removed:
        return f"{what}_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL"
    return None


def of_addition_to_open(reader: Keywords, name: str) -> str:
    """Name a property that the reader adds where the writer allows anything."""
    required = reader.get("required")
    if not isinstance(required, list) or name not in required:
        return "OPTIONAL_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL"
    added = reader["properties"][name]
    if isinstance(added, dict) and "default" in added:
        return "REQUIRED_PROPERTY_WITH_DEFAULT_ADDED_TO_OPEN_CONTENT_MODEL"
    return "REQUIRED_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL"


def of_required(reader: Keywords, writer: Keywords, name: str, *, was_open: bool) -> str:
    """Name a property that only the reader requires."""
    is_new = name in reader.get("properties", ()) and name not in writer.get("properties", ())
    if is_new and not was_open:
        return "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL"
    return "REQUIRED_ATTRIBUTE_ADDED"


def of_dependency(read: list[str], written: list[list[str]]) -> str:
    """Name a dependency that requires more properties."""
    if not written:
        return "DEPENDENCY_ARRAY_ADDED"
    keeps_all = all(set(each) <= set(read) for each in written)
    return "DEPENDENCY_ARRAY_EXTENDED" if keeps_all else "DEPENDENCY_ARRAY_CHANGED"
