"""A console user's Chromium session, driven by Playwright."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import APIResponse, Browser, Locator, Page, sync_playwright

from kavka.management.instances.home import Folder
from tests.support.broker_process import wait_for

PASSWORD = "Nests-in-9-chimneys"
TIMEOUT_MS = 120_000  # only ends a hanging test


@contextmanager
def chromium() -> Iterator[Browser]:
    """Run the Chromium that is on the PATH."""
    with sync_playwright() as driver:
        no_gpu = ["--disable-gpu", "--disable-software-rasterizer"]  # emulating one is slow
        yield driver.chromium.launch(executable_path=shutil.which("chromium"), args=no_gpu)


def client_settings(instance: Folder) -> dict[str, object]:
    """Return alice's settings for librdkafka."""
    return {
        "bootstrap.servers": instance.read().addresses,
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "PLAIN",
        "sasl.username": "alice",
        "sasl.password": PASSWORD,
        "ssl.ca.location": str(instance.path / "certs" / "ca.crt"),
        "log_level": 0,
    }


def is_too_wide(page: Page) -> bool:
    """Return whether the page scrolls horizontally."""
    return page.evaluate("document.documentElement.scrollWidth") > page.viewport_size["width"]


def accessibility_faults(page: Page) -> list[str]:
    """Return the serious and critical findings of axe."""
    return [
        f"{each['id']}: {each['nodes'][0]['html'][:200]}"
        for each in Axe().run(page).response["violations"]
        if each["impact"] in ("serious", "critical")
    ]


class UserSession:
    """Browser session that counts clicks and records all requests and JavaScript errors."""

    def __init__(self, browser: Browser, url: str, **options: Any) -> None:
        self.url = url
        self.context = browser.new_context(
            base_url=url, ignore_https_errors=True, timezone_id="UTC", **options
        )
        self.context.set_default_timeout(TIMEOUT_MS)
        self.page = self.context.new_page()
        self.clicks = 0
        self.requests: list[str] = []
        self.page_errors: list[object] = []
        self.page.on("request", lambda request: self.requests.append(request.url))
        self.page.on("pageerror", lambda error: self.page_errors.append(error))

    def log_in(self, name: str, password: str = PASSWORD) -> bool:
        self.page.goto("/login")
        self.press("Log in", name=name, password=password)
        return "/login" not in self.page.url

    @property
    def text(self) -> str:
        return self.page.inner_text("main")

    def follow(self, *links: str) -> None:
        for name in links:
            self._click(self.page.get_by_role("link", name=name, exact=True).last)

    def press(self, button: str, /, **fields: object) -> None:
        """Fill in and submit a form. ``button`` is the button's label, or ``=`` and its value.

        If the form is in a closed dialog, the dialog is opened first.
        """
        found = self._submit_button(button)
        self.reveal(button)
        for name, value in fields.items():
            field = found.locator("xpath=ancestor::form").locator(f'[name="{name}"]')
            folded = field.locator("xpath=ancestor::details[not(@open)]/summary")
            if folded.count():
                folded.click()
            if field.locator("option").count():
                field.select_option(str(value))
            elif field.get_attribute("type") == "file":
                field.set_input_files(str(value))
            else:
                field.fill(str(value))
        self._click(found)

    def reveal(self, button: str) -> None:
        """Open the dialog that contains a submit button, unless the button is already shown."""
        dialog = self._submit_button(button).locator("xpath=ancestor::dialog[not(@open)]")
        if dialog.count():
            opener = f'[command=show-modal][commandfor="{dialog.get_attribute("id")}"]'
            self.page.locator(opener).first.click()
            self.clicks += 1

    def _submit_button(self, button: str) -> Locator:
        if button.startswith("="):
            return self.page.locator(f'button[value="{button[1:]}"]').first
        named = self.page.get_by_role("button", name=button, exact=True, include_hidden=True)
        return named.and_(self.page.locator(":not([type=button])")).first

    def _click(self, element: Any) -> None:
        with self.page.expect_navigation():
            element.click()
        self.clicks += 1

    def request(self, method: str, path: str, body: object = None, **more: Any) -> APIResponse:
        """Send an API request with this session's cookie."""
        return self.context.request.fetch(f"/api/v1{path}", method=method, data=body, **more)

    def api(self, method: str, path: str, body: object = None, **more: Any) -> Any:
        """Send an API request that must succeed, and return its JSON."""
        response = self.request(method, path, body, **more)
        assert response.ok, response.text()
        return response.json() if response.body() else None

    def await_tasks(self) -> None:
        """Wait for all tasks to finish, and assert that they succeeded."""

        def states() -> set[str]:
            self.page.wait_for_timeout(300)  # poll interval
            return {each["state"] for each in self.api("GET", "/tasks")["items"]}

        wait_for("the tasks", lambda: "executing" not in states(), 60)
        assert states() == {"success"}, self.api("GET", "/tasks")
