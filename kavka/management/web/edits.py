"""Forms that edit something, and save only what their user changed.

Such a form sends the values that it showed in the hidden field ``shown``::

    page(call, "quotas", values=editable(inputs_of(quota)))  # the template has ui.shown(...)

    edit = merge(await call.form(), inputs_of(await current_quota()))
    if edit.changed:
        await save(parse(edit.fields))

The inputs are the texts that a browser sends for the untouched form. A checkbox is ``"true"`` or
empty. They must hold no secret.
"""

import json
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

import msgspec

from kavka.management.problems import Problem
from kavka.protocol.errors import ErrorCode
from kavka.runtime.texts import tr

SHOWN: Final = "shown"


class Edit(NamedTuple):
    """The form as if it had been filled in just now, and the names of the fields to save."""

    fields: dict[str, str]
    changed: set[str]


def input_text(value: object) -> str:
    """Return the text of a field or checkbox that shows ``value``."""
    match value:
        case None | False:
            return ""
        case True:
            return "true"
        case float():
            return str(value).removesuffix(".0")
    return f"{value}"


def editable(inputs: Mapping[str, str]) -> dict[str, str]:
    """Return the values of a form's fields, including ``shown``."""
    return {**inputs, SHOWN: json.dumps(inputs)}


def merge(
    fields: Mapping[str, str], current: Mapping[str, str], *together: Collection[str]
) -> Edit:
    """Apply the user's changes in ``fields`` to the ``current`` inputs.

    Raises Problem if another user has given one of the changed fields a different value meanwhile.
    Each of ``together`` names fields that count as one, such as a number and its unit.
    """
    shown = _shown(fields) or current
    merged = {**fields, **current}
    for name in current:
        group = [each for each in _group_of(name, together) if each in current]
        before, now, wanted = (_values(each, group) for each in (shown, current, fields))
        if wanted in (before, now):
            continue
        if now != before:
            raise conflict(next(e for e in group if _values(shown, [e]) != _values(current, [e])))
        merged[name] = fields.get(name, "")
    return Edit(merged, {name for name in current if merged[name] != current[name]})


def outdated(fields: Mapping[str, str], current: Mapping[str, str]) -> list[str]:
    """Return the names whose ``current`` value differs from the one that a submitted form showed.

    It serves forms that act on what they showed as a whole, such as a confirmation.
    """
    shown = _shown(fields)
    return [name for name, value in current.items() if shown.get(name, value) != value]


def conflict(field: str | None = None) -> Problem:
    """Return the error for a change that would undo a newer one."""
    message = tr(
        "This was changed after the page was loaded, so nothing was saved. Open the page again to "
        "see the change"
    )
    return Problem(409, ErrorCode.INVALID_UPDATE_VERSION.name, message, field)


def deleted() -> Problem:
    """Return the error for a form whose subject no longer exists."""
    message = tr("This was deleted after the page was loaded, so nothing was saved")
    return Problem(404, ErrorCode.RESOURCE_NOT_FOUND.name, message)


def _shown(fields: Mapping[str, str]) -> dict[str, str]:
    return msgspec.json.decode(fields.get(SHOWN) or "{}", type=dict[str, str])


def _group_of(name: str, groups: Collection[Collection[str]]) -> Collection[str]:
    return next((each for each in groups if name in each), (name,))


def _values(inputs: Mapping[str, str], names: Collection[str]) -> list[list[str]]:
    """Return the lines of the named fields. Browsers change the line breaks."""
    texts = (inputs.get(name, "").replace("\r\n", "\n") for name in names)
    return [text.replace("\r", "\n").split("\n") for text in texts]
