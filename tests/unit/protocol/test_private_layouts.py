"""The private APIs stay readable for released versions, which a rolling upgrade needs."""

import pytest

from kavka.protocol.schema import Message, Struct, array, int32, int64
from tests.upgrade import interfaces, layouts

ADVICE = """\
A message no longer has its released layout, so old and new versions cannot decode each other.
Give a new field an unused tag, as in `int64(tag=7)`. Keep the order, types, tags and defaults of
the other fields. If you have only renamed a field, rename it in tests/upgrade/interfaces.txt too.
These layouts are gone:
"""


def test_private_apis_keep_their_released_layouts():
    lines = interfaces.RELEASED.read_text().splitlines()
    released = {line for line in lines if line.startswith(layouts.PREFIX)}
    assert released
    if gone := released - set(layouts.describe()):
        pytest.fail(ADVICE + "\n".join(sorted(gone)), pytrace=False)


def layout_with(**fields):
    class Response(Message, key=30_000, versions=(0, 0), flexible=0):
        items = array(type("Item", (Struct,), fields))

    return set(layouts.describe_message(Response))


@pytest.mark.parametrize(
    ("change", "is_compatible"),
    [
        ({"new": int64(tag=1)}, True),
        ({"new": int64(since=1)}, True),
        ({"new": int64()}, False),
        ({"size": int64()}, False),
        ({"count": int64(tag=1)}, False),
        ({"count": int64(tag=0, default=-1)}, False),
    ],
    ids=["a tag", "a later version", "untagged", "another type", "another tag", "another default"],
)
def test_only_a_compatible_change_keeps_all_lines(change, is_compatible):
    fields = {"size": int32(), "count": int64(tag=0)}
    assert (layout_with(**fields) <= layout_with(**fields | change)) == is_compatible
