"""Models that several API resources share: pagination and batch results."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Annotated, Any, Final

import msgspec

from kavka.management.problems import Problem
from kavka.protocol.errors import KafkaError
from kavka.runtime.texts import tr

LIMIT_MAX: Final = 1_000

Limit = Annotated[int, msgspec.Meta(ge=1, le=LIMIT_MAX)]


class ListQuery(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Pagination, sorting and filtering of a list.

    ``sort`` is a field name, prefixed with ``-`` for descending order. ``filter`` matches a
    substring of the item's name, ignoring case.
    """

    limit: Limit = 100
    page: Annotated[int, msgspec.Meta(ge=1, le=1_000_000)] = 1
    sort: str = ""
    filter: str = ""


class Page[T](msgspec.Struct, omit_defaults=True):
    """Page of a list. ``total`` counts all items that match the filter.

    ``partial`` is present and true if an unavailable broker may have more items.
    """

    items: list[T]
    total: int
    page: int
    limit: int
    partial: bool = False


def page_of[T](rows: Iterable[T], query: ListQuery, name: Callable[[T], str]) -> Page[T]:
    """Filter, sort and paginate ``rows``. Raises Problem for an unknown sort field."""
    needle = query.filter.lower()
    matches = [row for row in rows if needle in name(row).lower()]
    if query.sort:
        matches = _sorted(matches, query.sort)
    start = (query.page - 1) * query.limit
    return Page(matches[start : start + query.limit], len(matches), query.page, query.limit)


def _sorted[T](rows: Sequence[T], sort: str) -> list[T]:
    field = sort.removeprefix("-")

    def value(row: Any) -> tuple[bool, Any]:
        key = getattr(row, field)
        if isinstance(key, list | dict):
            key = len(key)
        return key is None, key

    if not rows:
        return []
    if field.startswith("_") or field not in getattr(type(rows[0]), "__struct_fields__", ()):
        raise Problem(
            400,
            "INVALID_REQUEST",
            tr("Cannot sort by unknown field %(field)s", field=repr(field)),
            "sort",
        )
    known = [row for row in rows if getattr(row, field) is not None]
    others = [row for row in rows if getattr(row, field) is None]
    return [*sorted(known, key=value, reverse=sort.startswith("-")), *others]


class Failure(msgspec.Struct):
    """Error for one item of a batch request."""

    code: str
    message: str


class Result(msgspec.Struct):
    """Result for one item of a batch request. In a dry run, ``done`` means that it is valid."""

    name: str
    done: bool
    error: Failure | None = None


class Results(msgspec.Struct):
    """Results of a batch request. A failed item does not affect the others."""

    results: list[Result]


def results_of(errors: Mapping[str, KafkaError | None]) -> Results:
    """Convert the admin client's per-item errors to a batch response."""
    return Results(
        [
            Result(name, error is None, None if error is None else failure_of(error))
            for name, error in errors.items()
        ]
    )


def failure_of(error: KafkaError) -> Failure:
    """Convert a KafkaError to its API representation."""
    return Failure(error.code.name, str(error))


def raise_first_error(errors: Mapping[Any, KafkaError | None]) -> None:
    """Raise the first error in the per-item results of an admin call, if there is any error."""
    for error in errors.values():
        if error is not None:
            raise error
