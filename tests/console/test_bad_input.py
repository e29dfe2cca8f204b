"""No form of the console answers a mistyped value with a server error."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import urlencode

import pytest

from tests.console.all_pages import NAME, create_samples, page_paths
from tests.console.conftest import ANYWHERE
from tests.support import secured
from tests.support.broker_process import running_broker
from tests.support.browser import Browser
from tests.support.console_pages import submit

TYPOS = ("", "x y", "-1", "1.5", "²", "nan", "3000000000", "9" * 20, "9" * 5000, "\0")
# These actions contact the address in the form, or end the session or the console.
SKIPPED = {"test", "probe", "restart-console", "/logout", "/login"}
VALID = {"topic": NAME, "topics": NAME, "user": "bob", "broker": "1", "threshold": "90"}


@dataclass
class Form:
    method: str
    action: str
    fields: dict[str, str] = field(default_factory=dict)
    buttons: list[dict[str, str]] = field(default_factory=list)


class FormParser(HTMLParser):
    """Collects the forms of a page, except for uploads, with the values that they would send."""

    def __init__(self, path: str) -> None:
        super().__init__()
        self.forms: list[Form] = []
        self._path = path
        self._form: Form | None = None
        self._select = ""

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        given = {name: value or "" for name, value in attrs}
        name, value = given.get("name", ""), given.get("value", "")
        if tag == "form" and "enctype" not in given:
            action = given.get("action", "").partition("#")[0] or self._path
            self._form = Form(given.get("method", "get").upper(), action)
            self.forms.append(self._form)
        elif self._form is None:
            return
        elif tag == "button" and name:
            self._form.buttons.append({name: value})
        elif tag in ("input", "textarea") and name:
            self._form.fields[name] = value or VALID.get(name, "")
        elif tag == "select":
            self._select = name
        elif tag == "option" and self._select:
            self._form.fields.setdefault(self._select, value)

    def handle_endtag(self, tag: str) -> None:
        if tag == "form":
            self._form = None
        elif tag == "select":
            self._select = ""


def submissions(browser: Browser) -> Iterator[tuple[Form, dict[str, str], str]]:
    """Yield each distinct form, with its values and the name of the field to mistype."""
    seen = set()
    for path in page_paths():
        parser = FormParser(path)
        parser.feed(browser.get(path).text)
        for form in parser.forms:
            for button in form.buttons or [{}]:
                values = form.fields | button
                if {form.action, values.get("do")} & SKIPPED:
                    continue
                for name in sorted(values.keys() - {"form_token"}):
                    key = (form.method, form.action, values.get("do"), name)
                    if key not in seen:
                        seen.add(key)
                        yield form, values, name


@pytest.mark.long
def test_no_field_of_any_form_causes_a_server_error(tmp_path: Path) -> None:
    settings = {**secured.settings(["alice"]), **ANYWHERE}
    settings["super.users"] += ";User:alice"
    with running_broker(tmp_path / "data", settings) as broker:
        browser = Browser(broker.console)
        login = {"name": "alice", "password": secured.secret("alice")}
        assert browser.send("POST", "/api/v1/session", login).status == 204
        create_samples(browser)
        failed, fields = [], list(submissions(browser))
        assert len(fields) > 100
        for form, values, name in fields:
            for typo in TYPOS:
                text = f"127.0.0.1:{typo}" if name.startswith("address-") else typo
                if form.method == "GET":
                    response = browser.get(f"{form.action}?{urlencode(values | {name: text})}")
                else:
                    response = browser.form(form.action, values | {name: text})
                if response.status >= 500:
                    failed.append(f"{form.action} do={values.get('do')} {name}={typo[:12]!r}")
        assert not failed, "\n".join(failed)


@pytest.mark.parametrize("broker_id", ["one", "²", "3000000000"])
def test_the_reassignment_form_rejects_an_invalid_broker(browser: Browser, broker_id: str) -> None:
    shown = submit(browser, "/reassignments", do="plan", topics="any", broker=broker_id)
    assert (shown.status, "is not an integer between 0 and" in shown.text) == (200, True)
