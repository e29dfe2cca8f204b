"""An edit of an instance does not switch to a policy that would delete more than it promises."""

import asyncio
from types import SimpleNamespace

import pytest

from kavka.client.admin import capacity
from kavka.management.instances import connection
from tests.instances.conftest import created, finish
from tests.process.disk_load import send
from tests.support import cli
from tests.support.browser import Browser
from tests.support.confluent import create
from tests.support.console_pages import submit

WARNING = "The segments on broker 1 are large"


@pytest.fixture
def edit(home):
    folder = created(home, "shop", brokers=1)

    def run(*options):
        done = cli.run("instance", "edit", "shop", f"--home={home.path}", *options)
        used = asyncio.run(connection.usage(folder.path, folder.read()))
        return done.returncode, used.policy, done.stderr

    return run


def test_time_base_needs_consent_only_while_it_would_delete_too_much(edit, monkeypatch):
    async def reaches(cluster, brokers):
        return dict.fromkeys(brokers, 100)

    time_base = "--capacity-policy=time_base"
    assert edit(time_base) == (0, "time_base", "")
    monkeypatch.setattr(capacity, "_excessive_reaches", reaches)
    assert edit(time_base) == (0, "time_base", "")
    assert edit("--capacity-policy=produce_reject") == (0, "produce_reject", "")
    status, policy, message = edit(time_base)
    assert (status, policy) == (1, "produce_reject")
    assert WARNING in message and "--allow-loss" in message
    assert edit(time_base, "--allow-loss") == (0, "time_base", "")


@pytest.mark.long
def test_the_console_asks_for_consent_to_the_switch_and_to_nothing_else(home):
    folder = created(home, "market", brokers=1)
    known = folder.read()
    broker = SimpleNamespace(bootstrap=f"{known.host}:{known.nodes[0].clients}")
    cli.kavka(broker, "configs alter --broker 1 --add-config capacity.budget.bytes=50000000")
    create(broker, "orders", **{"segment.ms": "604800001"})
    assert not send(broker, "orders", 3000).errors
    browser = Browser(known.consoles[0])

    def save(**fields):
        same = {name: getattr(known, name) for name in ("name", "maintain_begin", "maintain_end")}
        page = submit(browser, "/instances/market", do="edit", **same, **fields).text
        finish(folder)
        found = browser.get("/api/v1/instances/market").json
        return "Nothing was changed" in page, found["retention_policy"], found["description"]

    assert 'name="allow_loss"' in browser.get("/instances/market").text
    refused = browser.send("PATCH", "/api/v1/instances/market", {"retention_policy": "time_base"})
    assert (refused.status, refused.json["error"]["field"]) == (409, "allow_loss")
    assert save(retention_policy="produce_reject", description="a") == (
        False,
        "produce_reject",
        "a",
    )
    assert save(retention_policy="time_base", description="b") == (True, "produce_reject", "a")
    assert save(retention_policy="time_base", allow_loss="true") == (False, "time_base", "")
