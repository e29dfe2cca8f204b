"""The console of a broker that imitates an old Kafka release.

KAVKA_TEST_COMPATIBILITY runs the other console tests against such a broker.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from kavka.protocol.keys import RANGES_1_1, RANGES_2_3
from kavka.protocol.messages.k18_api_versions import ApiVersionsRequest, ApiVersionsResponse
from tests.console.all_pages import MISSING, api_paths, create_samples, page_paths
from tests.console.conftest import ANYWHERE
from tests.support.broker_process import running_broker
from tests.support.browser import Browser
from tests.support.wire import WireClient

RELEASES = {"2.3.0": RANGES_2_3, "1.1.0": RANGES_1_1}


@pytest.mark.long
@pytest.mark.parametrize("release", RELEASES)
def test_every_page_and_resource_opens(release: str, tmp_path: Path) -> None:
    settings = {**ANYWHERE, "compatibility": release, "offsets.topic.num.partitions": "1"}
    with running_broker(tmp_path / "data", settings) as broker:
        browser = Browser(broker.console)
        create_samples(browser)
        failed = {}
        for path in (*page_paths(), *api_paths()):
            response = browser.get(path)
            # A 400 is acceptable only for a missing query parameter.
            absent = any(part in path for part in (MISSING, "instances", "/certificates/"))
            expected = (200, 303, 400, 404) if absent else (200, 303, 400)
            unsupported = "UNSUPPORTED_VERSION" in response.text and response.status != 200
            if response.status not in expected or unsupported or "not support " in response.text:
                failed[path] = response.status, response.text[-300:]
        assert not failed
        assert browser.get("/api/v1/me").json["role"] == "admin"
        with WireClient(broker.port) as client:
            offered = client.call(ApiVersionsRequest(), ApiVersionsResponse, 0).api_keys
        assert all(each.max_version <= RELEASES[release][each.api_key][1] for each in offered)


@pytest.mark.long
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("release", RELEASES)
def test_the_console_tests_pass(release: str) -> None:
    folder = Path(__file__).parent
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", str(folder), "--ignore", __file__],
        env={**os.environ, "KAVKA_TEST_COMPATIBILITY": release},
    )
    assert done.returncode == 0
