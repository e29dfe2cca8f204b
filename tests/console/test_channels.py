"""Delivery formats and secrets of notification channels, against local mock servers."""

import asyncio
import email
import json
import re
import threading
from collections.abc import Iterator
from email.utils import parsedate_to_datetime
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from aiosmtpd.controller import Controller
from msgspec import to_builtins
from msgspec.structs import replace

from kavka.management.alarms.channels import Channel, Mail, Notification, Webhook
from kavka.management.alarms.sending import DeliveryError, send
from tests.support.broker_process import free_port
from tests.support.browser import Browser
from tests.support.console_pages import submit
from tests.support.monitoring_samples import MARKUP, RAISED
from tests.support.receivers import running_hook, running_mailbox


class Hook(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        self.server.requests.append((self.headers, body))
        self.send_response(202)
        self.end_headers()


@pytest.fixture
def hook() -> Iterator[HTTPServer]:
    with HTTPServer(("127.0.0.1", 0), Hook) as server:
        server.requests, server.url = [], f"http://127.0.0.1:{server.server_port}/hook"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


def posted(hook: HTTPServer, message: Notification, **options: str) -> dict:
    asyncio.run(send(Channel(name="c", target=Webhook(hook.url, **options)), message, ""))
    return json.loads(hook.requests[-1][1])


def test_slack_gets_escaped_text_without_markup(hook: HTTPServer) -> None:
    body = posted(hook, RAISED, format="slack")
    assert body["mrkdwn"] is False and len(body["text"]) < 4000
    assert "&lt;!channel&gt; &lt;https://example.com|x&gt; &amp; [a]" in body["text"]


def test_teams_gets_an_adaptive_card_of_plain_text_runs(hook: HTTPServer) -> None:
    body = posted(hook, RAISED, format="teams")
    [attachment] = body["attachments"]
    assert body["type"] == "message" and len(hook.requests[0][1]) < 28_000
    assert attachment["contentType"] == "application/vnd.microsoft.card.adaptive"
    runs = [run for block in attachment["content"]["body"] for run in block["inlines"]]
    assert {run["type"] for run in runs} == {"TextRun"}
    assert "{{" not in runs[0]["text"] and MARKUP in runs[0]["text"].replace("\u200b", "")


def test_pagerduty_gets_a_trigger_and_the_matching_resolve(hook: HTTPServer) -> None:
    options = {"format": "pagerduty", "routing_key": "k" * 32}
    trigger = posted(hook, replace(RAISED, text="€" * 2000), **options)
    resolve = posted(hook, replace(RAISED, event="cleared", value=0), **options)
    other = posted(hook, replace(RAISED, series={"group": "b"}), **options)
    assert (trigger["event_action"], resolve["event_action"]) == ("trigger", "resolve")
    assert trigger["routing_key"] == resolve["routing_key"] == "k" * 32
    assert trigger["dedup_key"] == resolve["dedup_key"] != other["dedup_key"]
    payload = trigger["payload"]
    assert (payload["summary"], payload["severity"]) == ("€" * 341, "error")
    assert payload["timestamp"] == "2023-11-14T22:13:20+00:00" and "c1" in payload["source"]


def test_secrets_are_sent_but_never_shown(browser: Browser, hook: HTTPServer) -> None:
    page, path = "/alarms/channels?id=secret", "/api/v1/channels/secret"
    form = {"id": "secret", "name": "n", "kind": "webhook", "url": hook.url, "format": "pagerduty"}
    typed = "Authorization: Bearer s3cret\r\n\r\ncontent-type : text/json\r\n"
    assert browser.send("PUT", path, {"name": "n", "target": {"kind": "log"}}).status == 204
    assert "Changes saved" in submit(browser, page, **form, headers=typed, routing_key="k3y").text
    shown, listed = browser.get(page).text, browser.get("/api/v1/channels")
    assert not re.search("s3cret|k3y", shown + listed.text + browser.get("/api/v1/audit").text)

    masked = re.search(r'name="headers"[^>]*>([^<]*)', shown)[1]
    assert "Changes saved" in submit(browser, page, **form, headers=masked, days="1").text
    channel = listed.json["channels"]["secret"]
    assert browser.send("PUT", path, channel).status == 204
    assert browser.request("POST", f"{path}:test").status == 204
    [(headers, body)] = hook.requests
    assert headers["authorization"] == "Bearer s3cret" and json.loads(body)["routing_key"] == "k3y"
    assert headers.get_all("content-type") == ["text/json"]

    for changes, field in (({}, "routing_key"), ({"routing_key": "new"}, "headers")):
        moved = {**channel, "target": {**channel["target"], "url": f"{hook.url}2", **changes}}
        assert browser.send("PUT", path, moved).json["error"]["field"] == f"target.{field}"
    assert browser.request("DELETE", path).status == 204


@pytest.mark.parametrize(
    "headers",
    [{"A": "b\r\nC: d"}, {"A\n": "b"}, {"A": "ü"}, {"HOST": "x"}, {"a": "1", "A": "2"}, {"": "x"}],
)
def test_invalid_headers_are_rejected(headers: dict[str, str]) -> None:
    channel = Channel(name="c", target=Webhook("http://127.0.0.1/", headers=headers))
    assert channel.validation_error()[0] == "target.headers"


def test_mail_has_a_date_and_a_unique_message_id() -> None:
    mails = []

    class Mailbox:
        async def handle_DATA(self, server, session, envelope) -> str:
            mails.append(email.message_from_bytes(envelope.content))
            return "250 OK"

    server = Controller(Mailbox(), hostname="127.0.0.1", port=free_port())
    server.start()
    try:
        target = Mail(f"127.0.0.1:{server.port}", "kavka@example.com", ["a@example.com"], "none")
        for _ in range(2):
            asyncio.run(send(Channel(name="c", target=target), RAISED, ""))
    finally:
        server.stop()
    assert parsedate_to_datetime(mails[0]["date"]).tzinfo is not None
    assert re.fullmatch(r"<\S+@example\.com>", mails[0]["message-id"])
    assert mails[0]["message-id"] != mails[1]["message-id"]


@pytest.mark.parametrize(("sender", "recipient"), [("a@[x", "b@x"), ("a@x", "b@[x")])
def test_a_malformed_address_is_a_delivery_error(sender: str, recipient: str) -> None:
    target = Mail(f"127.0.0.1:{free_port()}", sender, [recipient], "none")
    with pytest.raises(DeliveryError):
        asyncio.run(send(Channel(name="c", target=target), RAISED, ""))


@pytest.mark.parametrize("format", ["slack", "teams"])
def test_a_chat_url_is_never_shown_and_need_not_be_retyped(browser, broker, format: str) -> None:
    page, path = "/alarms/channels?id=chat", "/api/v1/channels/chat"
    form = {"id": "chat", "name": "n", "kind": "webhook", "format": format}
    assert browser.send("PUT", path, {"name": "n", "target": {"kind": "log"}}).status == 204
    with running_hook() as hook:
        assert "Changes saved" in submit(browser, page, **form, url=f"{hook.url}/s3cret").text
        channel = browser.get("/api/v1/channels").json["channels"]["chat"]
        assert channel["target"]["url"] is None
        assert browser.send("PUT", path, {**channel, "level": "major"}).status == 204
        masked = re.search(r'name="url"[^>]*value="([^"]*)', browser.get(page).text)[1]
        assert "Changes saved" in submit(browser, page, **form, url=masked).text
        hook.status = 404
        failure = browser.request("POST", f"{path}:test")
    assert failure.status == 400 and hook.requests[0].path == "/hook/s3cret"
    revealing = browser.send("PUT", path, {**channel, "target": {"kind": "webhook", "url": None}})
    assert revealing.json["error"]["field"] == "target.url"
    shown = [browser.get(each).text for each in (page, "/api/v1/channels", "/api/v1/audit")]
    assert "s3cret" not in "".join([*shown, failure.text, revealing.text, broker.log()])
    assert browser.request("DELETE", path).status == 204
    assert browser.send("PUT", path, channel).json["error"]["field"] == "target.url"


@pytest.mark.parametrize(
    "host", ["hooks.slack.com", "a.webhook.office.com", "a.logic.azure.com:443"]
)
def test_a_chat_url_is_secret_in_any_format(host: str) -> None:
    channel = Channel(name="c", target=Webhook(f"https://{host}/s3cret"))
    assert channel.without_secrets().target.url is None


@pytest.mark.parametrize("others", [[], ["ok@x.test"]])
def test_the_test_of_a_channel_names_a_refused_recipient(browser: Browser, others) -> None:
    path = "/api/v1/channels/refused"
    with running_mailbox() as mailbox:
        mailbox.refusals = {"gone@x.test": "550 No such user"}
        target = to_builtins(mailbox.target("gone@x.test", *others))
        assert browser.send("PUT", path, {"name": "n", "target": target}).status == 204
        response = browser.request("POST", f"{path}:test")
    assert browser.request("DELETE", path).status == 204
    assert response.status == 400 and "gone@x.test (550 No such user)" in response.text
    assert [mail.recipients for mail in mailbox.mails] == [others] * len(others)
