"""The ``--allow-loss`` option of the commands that can switch to ``capacity.policy=time_base``."""

from typing import Final

import click

from kavka.cli.options import OwnOption
from kavka.cli.output import sanitize

ALLOW_LOSS: Final = click.option(
    "--allow-loss",
    cls=OwnOption,
    is_flag=True,
    help="Switch to the capacity policy time_base even if it would delete far more than the oldest "
    "tenth of the records.",
)


class NeedsAllowLoss(click.ClickException):
    """A refusal that the option lifts."""

    def __init__(self, refusal: str) -> None:
        super().__init__(f"{sanitize(refusal)}. To accept it, add --allow-loss")
