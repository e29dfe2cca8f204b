"""Take pictures of every console page on a desktop and a phone, in light and dark.

    python -m tests.chromium.pictures DIRECTORY [--url CONSOLE] [--only TEXT] [--axe]

Without ``--url``, this starts the cluster of ``demo.py``. The files named ``sheet-*.png`` show many
pages at once. The exit status is 1 if a page fails, is too wide, clips a table, or has a serious
axe finding.
"""

import argparse
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from playwright.sync_api import Browser, Page

from tests.chromium.demo import running_demo
from tests.chromium.session import UserSession, accessibility_faults, chromium, is_too_wide

VIEWS = ((1280, "light"), (1280, "dark"), (360, "light"), (360, "dark"))
HEIGHT = 900
DETAIL_PAGES = (
    "/health",
    "/brokers/1",
    "/brokers/1/settings",
    "/brokers/1/connections",
    "/brokers/1/diagnosis",
    "/topics:create",
    "/topics:transfer",
    "/topics/orders",
    "/topics/orders/settings",
    "/topics/orders/messages",
    "/topics/orders/messages/0/0",
    "/topics/orders/messages:new",
    "/topics/orders/messages:follow",
    "/consumers/billing",
    "/consumers/billing/settings",
    "/consumers/billing/diagnosis",
    "/transactions:hanging",
    "/monitoring?of=broker",
    "/monitoring?of=topic&topic=orders&range=1h",
    "/alarms/rules",
    "/alarms/rule?id=broker-down",
    "/alarms/channels",
    "/instances/web-shop",
    "/access/tokens",
    "/access/listeners/SASL_SSL",
    "/access/diagnosis?source=127.0.0.1&port=9092",
    "/audit:verify",
    "/search?q=or",
    "/docs",
    "/nowhere",
)
"""The pages that the menu does not link to."""


def fill_charts(browser: Browser, url: str, seconds: int) -> None:
    """Wait while the console collects samples for its charts."""
    watcher = UserSession(browser, url)
    watcher.log_in("alice")
    watcher.page.goto("/monitoring")  # starts the sampling every 10 seconds
    watcher.context.close()
    time.sleep(seconds)  # the charts show real time, so there is no condition to wait for


def photograph(page: Page, name: str, directory: Path, *, axe: bool) -> list[str]:
    """Save the open page in every view, and return its faults."""
    faults = []
    stem = "".join(each if each.isalnum() else "-" for each in name).strip("-") or "overview"
    for width, scheme in VIEWS:
        page.set_viewport_size({"width": width, "height": HEIGHT})
        page.emulate_media(color_scheme=scheme)
        page.screenshot(path=directory / f"{width}-{scheme}-{stem}.png")
        if is_too_wide(page):
            faults.append(f"{name} at {width} px is wider than the window")
        overflows = "tables => tables.some(each => each.scrollWidth > each.clientWidth)"
        if width > HEIGHT and page.locator(".wide").evaluate_all(overflows):  # phones may scroll
            faults.append(f"{name} at {width} px clips a table")
        if axe and (width, scheme) in (VIEWS[0], VIEWS[-1]):
            faults += [f"{name} at {width} px: {each}" for each in accessibility_faults(page)]
    return faults


def photograph_all(user: UserSession, directory: Path, only: list[str], *, axe: bool) -> list[str]:
    """Photograph the pages whose path contains one of ``only``, and the first dialog of each."""
    page = user.page
    page.goto("/login")
    faults = photograph(page, "/login", directory, axe=axe)
    assert user.log_in("alice")
    menu = [each.get_attribute("href") for each in page.locator(".side nav a").all()]
    for path in (*menu, *DETAIL_PAGES):
        if only and not any(each in f"{path}$" for each in only):
            continue
        status = page.goto(path).status
        if status != (404 if path == "/nowhere" else 200):
            faults.append(f"{path} has status {status}")
        faults += photograph(page, path, directory, axe=axe)
        opener = page.locator("[command=show-modal]:visible").first
        if opener.count() and not page.locator("dialog[open]").count():
            opener.click()
            faults += photograph(page, f"{path} dialog", directory, axe=axe)
    return faults + [str(each) for each in user.page_errors]


def write_sheets(browser: Browser, directory: Path) -> None:
    """Combine the pictures of each view into contact sheets."""
    page = browser.new_page(viewport={"width": 1980, "height": 400})
    sheet = directory / "sheet.html"
    for width, scheme in VIEWS:
        files = sorted(directory.glob(f"{width}-{scheme}-*.png"))
        columns, rows = (3, 3) if width > HEIGHT else (7, 2)
        for number, start in enumerate(range(0, len(files), columns * rows)):
            images = "".join(
                f'<img src="{each.name}" width="{1960 // columns - 8}" hspace="4" vspace="4">'
                for each in files[start : start + columns * rows]
            )
            sheet.write_text(f'<body bgcolor="gray">{images}')
            page.goto(sheet.resolve().as_uri())
            page.screenshot(path=directory / f"sheet-{width}-{scheme}-{number}.png", full_page=True)
    sheet.unlink(missing_ok=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("directory", type=Path)
    parser.add_argument("--url", help="the console of a demo cluster that is already running")
    parser.add_argument("--only", action="append", default=[], help="a part of a path; $ ends it")
    parser.add_argument("--axe", action="store_true", help="also check accessibility")
    parser.add_argument("--warm-up", type=int, default=120, help="seconds for the charts to fill")
    options = parser.parse_args()
    options.directory.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        url = options.url or stack.enter_context(running_demo())
        browser = stack.enter_context(chromium())
        if not options.url:
            fill_charts(browser, url, options.warm_up)
        user = UserSession(browser, url)
        faults = photograph_all(user, options.directory, options.only, axe=options.axe)
        write_sheets(browser, options.directory)
    print("\n".join(faults) or "No faults.")
    return bool(faults)


if __name__ == "__main__":
    sys.exit(main())
