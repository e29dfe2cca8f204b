"""Replace the pictures of the README and of ``management.md`` with those of the demo cluster.

    python -m tests.chromium.readme_picture [--warm-up SECONDS]

The console uses the font Inter if it is installed (Debian's ``fonts-inter``).
"""

import argparse

from playwright.sync_api import expect

from tests.chromium.demo import running_demo
from tests.chromium.pictures import fill_charts
from tests.chromium.session import TIMEOUT_MS, UserSession, chromium
from tests.manual.blocks import ROOT

OVERVIEW = ROOT / "docs/console.png"
MESSAGES = ROOT / "docs/console-messages.png"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--warm-up", type=int, default=300, help="seconds for the charts to fill")
    options = parser.parse_args()
    with running_demo() as url, chromium() as browser:
        print(f"Waiting {options.warm_up} s for the charts to fill", flush=True)
        fill_charts(browser, url, options.warm_up)
        user = UserSession(browser, url, viewport={"width": 1440, "height": 860})
        assert user.log_in("alice")
        user.page.goto("/", wait_until="networkidle")
        # A busy machine can degrade the cluster for a moment. The page refreshes itself.
        expect(user.page.get_by_text("Healthy", exact=True)).to_be_visible(timeout=TIMEOUT_MS)
        user.page.mouse.move(0, 0)  # or a chart shows its tooltip
        user.page.screenshot(path=OVERVIEW)
        user.page.goto("/topics/orders/messages", wait_until="networkidle")
        user.page.locator("tbody tr").nth(2).get_by_role("link").first.click()
        expect(user.page.get_by_role("dialog")).to_contain_text("Headers", timeout=TIMEOUT_MS)
        user.page.mouse.move(0, 0)
        user.page.screenshot(path=MESSAGES, animations="disabled")
        assert not user.page_errors
    print(f"Wrote {OVERVIEW} and {MESSAGES}")


if __name__ == "__main__":
    main()
