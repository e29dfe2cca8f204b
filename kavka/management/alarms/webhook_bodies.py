"""Request bodies of webhooks: Kavka's own JSON, and the formats of Slack, Teams and PagerDuty.

Rule, topic and group names are untrusted. Each format shows them literally, so that they cannot
become links, mentions or other markup.
"""

import hashlib
import html
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

import msgspec

from kavka.runtime.texts import plain

if TYPE_CHECKING:
    from kavka.management.alarms.channels import Notification, Webhook

_PARAGRAPH_CHARACTERS_MAX: Final = 1000  # keeps a Teams message below its limit of 28 KB
_PAGERDUTY_SUMMARY_BYTES_MAX: Final = 1024
_PAGERDUTY_SEVERITIES: Final = {
    "critical": "critical",
    "major": "error",
    "minor": "warning",
    "info": "info",
}


def webhook_body(target: "Webhook", message: "Notification") -> bytes:
    """Encode a notification in the webhook's format."""
    body: object = message
    match target.format:
        case "slack":
            body = _slack(message)
        case "teams":
            body = _teams(message)
        case "pagerduty":
            body = _pagerduty(message, target.routing_key)
    return msgspec.json.encode(body, enc_hook=plain)


def _paragraphs(message: "Notification") -> list[str]:
    advice = "" if message.event == "cleared" else message.advice
    title = f"[{message.level}] {message.text}"
    parts = (title, message.description, advice, message.signature)
    return [part[:_PARAGRAPH_CHARACTERS_MAX] for part in parts if part]


def _slack(message: "Notification") -> dict[str, Any]:
    """Build the body for a Slack incoming webhook.

    The text is escaped, because Slack interprets ``<…>`` as a link or a mention.
    """
    text = html.escape("\n".join(_paragraphs(message)), quote=False)
    return {"text": text, "mrkdwn": False, "unfurl_links": False}


def _teams(message: "Notification") -> dict[str, Any]:
    """Build the body for a Microsoft Teams Workflows webhook, as an Adaptive Card.

    The card uses TextRun elements, because TextBlock elements would interpret the text as Markdown.
    """
    # A zero-width space keeps Teams from evaluating {{DATE(…)}} and {{TIME(…)}}.
    runs = [
        {"type": "TextRun", "text": text.replace("{{", "{\u200b{\u200b")}
        for text in _paragraphs(message)
    ]
    color = {"raised": "Attention", "cleared": "Good"}.get(message.event, "Default")
    runs[0] |= {"weight": "Bolder", "color": color}
    card = {
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": [{"type": "RichTextBlock", "inlines": [run]} for run in runs],
    }
    kind = "application/vnd.microsoft.card.adaptive"
    return {
        "type": "message",
        "attachments": [{"contentType": kind, "contentUrl": None, "content": card}],
    }


def _pagerduty(message: "Notification", routing_key: str | None) -> dict[str, Any]:
    """Build the body for the PagerDuty Events API v2.

    Raising an alarm opens a PagerDuty incident, and clearing the alarm resolves that incident.
    """
    alarm = msgspec.json.encode([message.cluster, message.rule, sorted(message.series.items())])
    event = {"routing_key": routing_key, "dedup_key": f"kavka-{hashlib.sha256(alarm).hexdigest()}"}
    if message.event == "cleared":
        return {**event, "event_action": "resolve"}
    payload = {
        "summary": message.text.encode()[:_PAGERDUTY_SUMMARY_BYTES_MAX].decode(errors="ignore"),
        "source": f"Kavka cluster {message.cluster}",
        "severity": _PAGERDUTY_SEVERITIES[message.level],
        "custom_details": message,
    }
    if message.raised_ms is not None:
        payload["timestamp"] = datetime.fromtimestamp(message.raised_ms / 1000, UTC).isoformat()
    return {**event, "event_action": "trigger", "payload": payload}
