"""Notification channels for alarms: webhook, email, command and the broker's log.

Notifications go only to targets that an administrator configured. Redirects are not followed, and
every delivery has a timeout. Alarm content such as topic names is untrusted, so it must never be
able to inject a header, a command argument or a log line.
"""

import re
from datetime import datetime
from typing import Annotated, Final, Literal
from urllib.parse import urlsplit

import msgspec
from msgspec.structs import replace

from kavka.management.alarms.rules import Level
from kavka.runtime.texts import tr

LEVELS: Final = ("info", "minor", "major", "critical")
_HOURS: Final = r"^(([01]\d|2[0-3]):[0-5]\d-([01]\d|2[0-3]):[0-5]\d)?$"
_PRINTABLE: Final = re.compile(r"[!-~]+")
_HEADER_NAME: Final = re.compile(r"[A-Za-z0-9_-]+")
_RESERVED_HEADERS: Final = ("connection", "content-length", "expect", "host", "transfer-encoding")

# The webhook hosts of Slack and Teams, whose URLs are secrets whatever format a channel has.
_SECRET_URL: Final = re.compile(
    r"https?://([^/?#]*\.)?(slack(-gov)?\.com|office\.com|logic\.azure\.com|powerplatform\.com)[:/]",
    re.IGNORECASE,
)

_HeaderName = Annotated[str, msgspec.Meta(max_length=100)]
_Secret = Annotated[str, msgspec.Meta(max_length=4_000)]
_Address = Annotated[str, msgspec.Meta(pattern=r"^[!-?A-~]+@[!-?A-~]+$", max_length=254)]


class Webhook(msgspec.Struct, frozen=True, tag_field="kind", tag="webhook"):
    """Webhook that receives each notification as a JSON POST request.

    The ``pagerduty`` format needs the ``routing_key`` of an Events API v2 integration. That key,
    the values of ``headers`` and a Slack or Teams ``url`` are secrets: they are returned as null.
    """

    url: Annotated[str, msgspec.Meta(max_length=2_000)] | None = None
    format: Literal["kavka", "slack", "teams", "pagerduty"] = "kavka"
    headers: Annotated[dict[_HeaderName, _Secret | None], msgspec.Meta(max_length=20)] = {}
    routing_key: _Secret | None = None

    @property
    def has_secret_url(self) -> bool:
        """Whether anyone who knows the URL can post to the webhook."""
        return self.format in ("slack", "teams") or bool(_SECRET_URL.match(self.url or ""))

    def with_secrets_of(self, stored: "Webhook") -> "Webhook":
        """Return a copy with omitted secrets taken from ``stored``, if the URL is the same."""
        hook = replace(self, url=stored.url) if self.url is None else self
        # A change of format must not reveal the stored URL.
        is_revealed = self.url is None and stored.has_secret_url and not hook.has_secret_url
        if hook.url != stored.url or is_revealed:
            return self
        values = {name.lower(): value for name, value in stored.headers.items()}
        headers = {
            name: values.get(name.lower()) if value is None else value
            for name, value in hook.headers.items()
        }
        key = hook.routing_key or stored.routing_key if hook.format == "pagerduty" else None
        return replace(hook, headers=headers, routing_key=key)

    def validation_error(self) -> tuple[str, str] | None:
        """Return the invalid field and an error message, or None. No message contains a secret."""
        url = self.url or ""
        try:
            parts = urlsplit(url)
            valid = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
        except ValueError:
            valid = False
        if not valid or not _PRINTABLE.fullmatch(url):
            return "target.url", tr("Enter a URL such as https://example.com/hook")
        if parts.username is not None:
            return "target.url", tr(
                "The URL must not contain credentials, because they could be exposed in transit"
            )
        if self.format == "pagerduty" and not _PRINTABLE.fullmatch(self.routing_key or ""):
            return "target.routing_key", tr("Enter the integration key of the PagerDuty service")
        message = self._header_error()
        return None if message is None else ("target.headers", message)

    def _header_error(self) -> str | None:
        taken = set(_RESERVED_HEADERS)
        for name, value in self.headers.items():
            if not _HEADER_NAME.fullmatch(name):
                return tr("A header name may contain only letters, digits, - and _")
            if name.lower() in taken:
                return tr("The header %(name)s is set automatically or repeated", name=name)
            taken.add(name.lower())
            if value is None:
                return tr(
                    "Enter the value of the header %(name)s. A stored value is kept only while the "
                    "URL stays the same",
                    name=name,
                )
            if not (value.isascii() and value.isprintable()):
                return tr("The header %(name)s must be one line of ASCII text", name=name)
        return None


class Mail(msgspec.Struct, frozen=True, tag_field="kind", tag="mail"):
    """Email target. ``server`` is ``host:port``. The password is never returned."""

    server: Annotated[str, msgspec.Meta(pattern=r"^[!-~]+:\d{1,5}$")]
    sender: _Address
    recipients: Annotated[list[_Address], msgspec.Meta(min_length=1, max_length=50)]
    security: Literal["none", "starttls", "tls"] = "starttls"
    user: str | None = None
    password: str | None = None


class Command(msgspec.Struct, frozen=True, tag_field="kind", tag="command"):
    """Target that runs ``management.alarm.command`` with each notification as JSON on stdin."""


class Log(msgspec.Struct, frozen=True, tag_field="kind", tag="log"):
    """Target that writes each notification to the broker's log."""


class Channel(msgspec.Struct, frozen=True, kw_only=True):
    """Notification channel: where alarm notifications are sent, and when.

    Notifications are sent only during ``hours`` and on ``days``, if those are set. ``hours`` is a
    range such as ``08:00-18:00`` in the broker's time zone. ``days`` lists weekdays, from 1
    (Monday) to 7 (Sunday). An alarm that is open when the hours begin is sent then. Unless
    ``remind_hours`` is 0, an alarm is sent again at that interval until it is acknowledged.
    """

    name: Annotated[str, msgspec.Meta(min_length=1, max_length=100)]
    target: Webhook | Mail | Command | Log
    level: Level = "info"  # minimum level to notify about
    on_raise: bool = True
    on_clear: bool = True
    hours: Annotated[str, msgspec.Meta(pattern=_HOURS)] = ""
    days: list[Annotated[int, msgspec.Meta(ge=1, le=7)]] = []
    enabled: bool = True
    remind_hours: Annotated[int, msgspec.Meta(ge=0, le=8_760)] = 0

    def validation_error(self) -> tuple[str, str] | None:
        """Return the invalid field and an error message, or None if the channel is valid."""
        return self.target.validation_error() if isinstance(self.target, Webhook) else None

    def without_secrets(self) -> "Channel":
        """Return a copy in which every secret is None."""
        match target := self.target:
            case Mail():
                target = replace(target, password=None)
            case Webhook():
                url = None if target.has_secret_url else target.url
                headers = dict.fromkeys(target.headers)
                target = replace(target, url=url, headers=headers, routing_key=None)
        return replace(self, target=target)

    def with_secrets_of(self, stored: "Channel") -> "Channel":
        """Return a copy of this channel, with omitted secrets taken from its ``stored`` version.

        The secrets are copied only if the destination is unchanged. Otherwise, anyone who may edit
        the channel could redirect it to their own server and so obtain the secrets.
        """
        match self.target, stored.target:
            case Mail(password=None) as new, Mail() as old if new.user and (
                (new.server, new.user, new.security) == (old.server, old.user, old.security)
            ):
                return replace(self, target=replace(new, password=old.password))
            case Webhook() as hook, Webhook() as before:
                return replace(self, target=hook.with_secrets_of(before))
        return self

    def should_notify(self, state: str, level: str, now: datetime) -> bool:
        """Return whether this channel should be notified of an alarm event at the time ``now``."""
        subscribed = self.on_raise if state == "raised" else self.on_clear
        severe_enough = LEVELS.index(level) >= LEVELS.index(self.level)
        return self.enabled and subscribed and severe_enough and self.is_active(now)

    def is_active(self, now: datetime) -> bool:
        """Return whether ``now`` is within the channel's ``days`` and ``hours``."""
        if self.days and now.isoweekday() not in self.days:
            return False
        if not self.hours:
            return True
        begin, _, end = self.hours.partition("-")
        clock = f"{now:%H:%M}"
        if begin <= end:
            return begin <= clock < end
        return clock >= begin or clock < end  # the range spans midnight


class Notification(msgspec.Struct):
    """Notification payload. ``series`` identifies the affected broker, topic or group."""

    event: str  # raised, cleared or test
    text: str  # one-line summary
    cluster: str
    rule: str
    name: str
    level: str
    figure: str
    series: dict[str, str]
    value: float
    threshold: float | None
    description: str
    advice: str
    raised_ms: int | None
    cleared_ms: int | None
    cluster_name: str = ""  # as the console shows it
    reminder: bool = False  # the channel has had this alarm before

    @property
    def signature(self) -> str:
        """The last line of a message for people."""
        name = f" ({self.cluster_name})" if self.cluster_name else ""
        return f"Cluster {self.cluster}{name}"
