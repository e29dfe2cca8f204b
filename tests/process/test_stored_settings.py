"""Stored dynamic settings of a broker whose file is edited."""

import re
import shlex
from functools import partial

import pytest

from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka, run
from tests.support.console_api import log_in
from tests.support.ruled_machines import LIST, USERS, Machine, machines
from tests.support.secured import jaas


@pytest.fixture
def broker(tmp_path):
    with machines(tmp_path, {}) as create:
        yield create()


def follow_advice(broker: Machine, text: str) -> None:
    words = shlex.split(re.search(r"kavka (overrides delete .*?) --config FILE", text)[1])
    broker.stop()
    assert run(*words, *broker.arguments()).returncode == 0
    broker.start()


def console_users(broker: Machine) -> list[str]:
    def status(user: str) -> int | None:
        try:
            return log_in(Browser(broker.console), user)
        except ConnectionError:  # a change of access rules restarts the console
            return None

    return [user for user in USERS if wait_for("the console", partial(status, user)) < 400]


def test_public_access_leaves_the_other_listeners_to_the_file(broker):
    broker.listen("PLAINTEXT", "OLD").start()
    broker.command(f"listeners public {broker.public_addresses()}")
    broker.listen("PLAINTEXT", "PARTNERS").restart()
    assert not broker.serves("OLD")
    assert broker.serves("PUBLIC_PLAIN") and broker.admitted()
    assert "hides" not in broker.log()
    broker.command("listeners public --off")
    assert not broker.serves("PUBLIC_PLAIN")
    assert "listener" not in broker.command("configs describe --broker 1")


def test_a_deliberate_override_of_listeners_stays_and_is_reported(broker):
    broker.start()
    listeners = f"{broker.settings['listeners']},OLD://127.0.0.1:{broker.ports['OLD']}"
    broker.command(f"configs alter --broker 1 --add-config listeners=[{listeners}]")
    broker.listen("PLAINTEXT").restart()
    assert broker.serves("OLD") and broker.admitted()
    assert "hides a different value" in broker.log()
    follow_advice(broker, broker.log())
    assert not broker.serves("OLD") and not broker.admitted()


def test_a_conflicting_rule_closes_its_listener_and_spares_the_other_settings(broker):
    broker.settings["source.rule.sets"] = "office=127.0.0.0/8"
    broker.listen("PLAINTEXT", "PARTNERS", "OLD").start()
    rules = f"log.retention.ms=-1,{LIST}=User:alice,listener.name.old.source.allow=@office"
    broker.command(f"configs alter --broker 1 --add-config {rules}")
    broker.restart({"source.rule.sets": ""})
    assert broker.admitted() == ["alice"]
    assert "log.retention.ms=-1" in broker.command("configs describe --broker 1")
    broker.command("configs alter --broker 1 --add-config log.roll.ms=60000")
    assert not broker.serves("OLD")
    doctor = kavka(broker, "doctor")
    assert doctor.returncode == 1 and "Listener OLD rejects all clients" in doctor.stdout
    follow_advice(broker, doctor.stdout)
    assert broker.serves("OLD") and "checks passed" in broker.command("doctor")


def test_users_in_the_file_do_not_replace_an_undecryptable_list(broker):
    broker.settings["password.encoder.secret"] = "one"
    broker.settings["listener.name.management.allowed.principals"] = "User:alice;User:bob"
    broker.start()
    setting = f"listener.name.partners.plain.sasl.jaas.config=[{jaas(['alice'])}]"
    assert kavka(broker, "configs alter --broker 1", "--add-config", setting).returncode == 0
    broker.restart({"password.encoder.secret": "two"})
    broker.command("configs alter --broker 1 --add-config log.roll.ms=60000")
    assert broker.admitted() == []
    assert console_users(broker) == []
    assert kavka(broker, "configs alter --broker 1", "--add-config", setting).returncode == 0
    assert broker.serves("PARTNERS", user="alice")
    assert console_users(broker) == ["alice"]


def test_public_access_keeps_a_listener_that_is_set_by_its_port(broker):
    del broker.settings["listeners"]
    broker.settings["port"] = str(broker.ports["PLAINTEXT"])
    broker.start()
    broker.command(f"listeners public {broker.public_addresses()}")
    assert broker.serves("PLAINTEXT") and broker.serves("PUBLIC_PLAIN")
