"""The forms of a console page, filled in and submitted as a browser would."""

import json
from dataclasses import dataclass, field
from html import unescape
from html.parser import HTMLParser
from urllib.parse import urlencode

from tests.support.browser import Browser, HttpResponse


@dataclass
class Form:
    """A POST form, with the values that it sends if the user changes nothing."""

    browser: Browser
    action: str
    fields: dict[str, str] = field(default_factory=dict)

    def send(self, **changes: str | None) -> HttpResponse:
        """Submit the form. None clears a checkbox."""
        fields = {name: v for name, v in (self.fields | changes).items() if v is not None}
        lines = {name: v.replace("\r\n", "\n").replace("\n", "\r\n") for name, v in fields.items()}
        kind = "application/x-www-form-urlencoded"
        return self.browser.request(
            "POST", self.action, urlencode(lines).encode(), content_type=kind
        )

    def submit(self, **changes: str | None) -> str:
        """Submit the form, and return the text of the page that follows."""
        response = self.send(**changes)
        if response.status == 303:
            response = self.browser.get(response.headers["location"])
        return unescape(response.text)


class _Parser(HTMLParser):
    def __init__(self, browser: Browser, path: str) -> None:
        super().__init__()
        self.forms: list[tuple[str, Form]] = []  # each with the ID of its dialog
        self.fills: list[tuple[str, dict]] = []
        self._browser, self._path = browser, path
        self._dialog = self._select = self._textarea = ""
        self._fields: dict[str, str] = {}

    def handle_starttag(self, tag, attrs) -> None:
        given = {name: value or "" for name, value in attrs}
        name, value = given.get("name", ""), given.get("value", "")
        if "data-fill" in given:
            self.fills.append((given["commandfor"], json.loads(given["data-fill"])))
        elif tag == "dialog":
            self._dialog = given["id"]
        elif tag == "form" and given.get("method") == "post":
            form = Form(self._browser, given.get("action") or self._path, self._fields)
            self.forms.append((self._dialog, form))
        elif tag == "input" and (given.get("type") != "checkbox" or "checked" in given):
            self._fields[name] = value
        elif tag == "button" and name:
            self._fields.setdefault(name, value)
        elif tag == "textarea":
            self._textarea = name
        elif tag == "select":
            self._select = name
        elif tag == "option" and ("selected" in given or self._select not in self._fields):
            self._fields[self._select] = value

    def handle_data(self, data) -> None:
        if self._textarea:
            self._fields[self._textarea] = data.removeprefix("\n")

    def handle_endtag(self, tag) -> None:
        self._textarea = ""
        if tag == "form":
            self._fields.pop("", None)
            self._fields = {}
        elif tag == "select":
            self._select = ""
        elif tag == "dialog":
            self._dialog = ""


def open_form(browser: Browser, path: str, dialog: str = "", **row: str) -> Form:
    """Load a page, and return the form of a dialog, or else its last form outside of dialogs.

    With ``row``, open the dialog whose button fills in these values.
    """
    return form_in(browser, path, browser.get(path).text, dialog, **row)


def form_in(browser: Browser, path: str, html: str, dialog: str = "", **row: str) -> Form:
    """Return a form of a page that is already loaded, such as a confirmation."""
    parser = _Parser(browser, path)
    parser.feed(html)
    fill = {}
    if row:
        dialog, fill = next(
            (name, values)
            for name, values in parser.fills
            if name.startswith(dialog) and row.items() <= values.items()
        )
    form = [each for name, each in parser.forms if name == dialog][-1]
    form.fields |= fill
    return form
