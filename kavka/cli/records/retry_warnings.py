"""Warnings about the errors that ``kavka consume`` and ``kavka produce`` wait out."""

import math
import time
from typing import Final

import click

from kavka.cli.output import sanitize

_PAUSE_SECONDS: Final = 10.0


class RetryWarnings:
    """A callable that prints a transient error to standard error, at most every ten seconds."""

    def __init__(self) -> None:
        self._last = -math.inf

    def __call__(self, error: Exception | None) -> None:
        if error is not None and time.monotonic() - self._last >= _PAUSE_SECONDS:
            self._last = time.monotonic()
            click.echo(sanitize(f"WARN: {str(error).rstrip('.')}. Retrying"), err=True)
