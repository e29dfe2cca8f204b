"""The heartbeat, by whose absence an outside service notices that no alarm can be sent."""

from collections.abc import Collection, Mapping
from datetime import datetime
from typing import Annotated, Final

import msgspec

from kavka.management.alarms.channels import Channel, Log, Webhook
from kavka.management.alarms.rules import Rule

KEY: Final = "url"  # of the only entry in the store


class Heartbeat(msgspec.Struct, frozen=True):
    """URL that gets a GET request after each minute's evaluation of the alarm rules.

    Anyone who knows the URL can feign the heartbeat, so it is never returned.
    """

    url: Annotated[str, msgspec.Meta(max_length=2_000)]

    def validation_error(self) -> tuple[str, str] | None:
        """Return the invalid field and an error message, or None if the URL is valid."""
        error = Webhook(self.url).validation_error()
        return None if error is None else ("url", error[1])


def is_withheld(
    channels: Mapping[str, Channel], failing: Collection[str], rule: Rule, now: datetime
) -> bool:
    """Return whether a channel is ``failing``, and no other would now report that by ``rule``.

    A log channel does not count, because it alerts nobody.
    """
    is_reported = rule.enabled and any(
        each.should_notify("raised", rule.level, now)
        for name, each in channels.items()
        if name not in failing and each.target != Log()
    )
    return bool(failing) and not is_reported
