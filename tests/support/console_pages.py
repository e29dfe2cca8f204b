"""Helpers that submit the console's forms and read its tables."""

import re
from urllib.parse import urlencode

from tests.support.browser import Browser, HttpResponse

MARKUP = "<script>alert(1)</script>\"'&=cmd|x"


def submit(browser: Browser, page: str, to: str | None = None, **fields: object) -> HttpResponse:
    """Submit a page's form with its CSRF token, and follow the redirect."""
    shown = browser.get(page)
    (token, *_) = re.findall(r'name="form_token" value="([^"]+)"', shown.text)
    body = urlencode({"form_token": token, **fields}, doseq=True).encode()
    response = browser.request(
        "POST", to or page, body, content_type="application/x-www-form-urlencoded"
    )
    return browser.get(response.headers["location"]) if response.status == 303 else response


def cells(response: HttpResponse) -> list[str]:
    """Return the text of all table cells on a page."""
    parts = (part.partition("</td>")[0] for part in response.text.split("<td")[1:])
    return [re.sub(r"^[^>]*>|<[^>]*>", "", part).strip() for part in parts]


def table(page: str, id: str) -> list[list[str]]:
    """Return the text of the cells in the body of a table."""
    body = page.partition(f'id="{id}"')[2].partition("</table>")[0].partition("<tbody>")[2]
    return [
        [re.sub(r"<[^>]*>", "", cell).strip() for cell in re.findall(r"(?s)<td.*?</td>", row)]
        for row in re.findall(r"(?s)<tr.*?</tr>", body)
    ]
