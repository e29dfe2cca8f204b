"""The heartbeat, by whose absence an outside service notices that no alarm can be sent."""

from typing import Annotated, Final

import msgspec

from kavka.management.alarms.channels import Webhook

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
