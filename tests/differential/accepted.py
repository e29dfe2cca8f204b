"""The table of differences between Kafka and Kavka that are there on purpose."""

import re
from collections.abc import Callable
from typing import NamedTuple


class Accepted(NamedTuple):
    path: str
    """A regular expression for the API's name and the path to the field."""
    applies: Callable[[object, object], bool]
    """A condition on Kafka's value and Kavka's."""
    reason: str


ACCEPTED = ()


def is_accepted(path, kafka, kavka):
    return any(re.fullmatch(row.path, path) and row.applies(kafka, kavka) for row in ACCEPTED)
