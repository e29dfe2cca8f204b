"""``instance edit`` does not switch to a policy that would delete more than it promises."""

import asyncio

import pytest

from kavka.management.instances import connection
from tests.instances.conftest import created
from tests.support import cli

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
    async def warning(cluster, brokers):
        return WARNING

    time_base = "--capacity-policy=time_base"
    assert edit(time_base) == (0, "time_base", "")
    monkeypatch.setattr(connection, "time_base_warning", warning)
    assert edit(time_base) == (0, "time_base", "")
    assert edit("--capacity-policy=produce_reject") == (0, "produce_reject", "")
    status, policy, message = edit(time_base)
    assert (status, policy) == (1, "produce_reject")
    assert WARNING in message and "--allow-loss" in message
    assert edit(time_base, "--allow-loss") == (0, "time_base", "")
