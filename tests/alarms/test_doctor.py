"""Standing problems reach ``kavka doctor`` and the console, and advice fails neither."""

import json
import socket
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from kavka.broker.handlers import k30007_describe_health
from kavka.config.volumes import STORE_FILE
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.testing import Kavka
from tests.alarms.site import doctor
from tests.console.brokers import commit, log_in
from tests.support import secured
from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka, on_fixture
from tests.support.console_pages import submit

FATAL = """
import sys
from kavka.broker import process_watch
from kavka.cli.main import execute
from kavka.runtime.supervision import report_fatal

process_watch.OpenTransactions.check = lambda _: report_fatal("a bug")
sys.exit(execute(sys.argv[1:]))
"""


def test_a_crash_is_advice_and_a_clean_restart_is_nothing(tmp_path) -> None:
    with running_broker(tmp_path / "data") as broker:
        assert "crashed" not in doctor(broker, 0)
        broker.kill()
        assert "Broker crashed" in doctor(broker.start(), 0)
        broker.stop()
        assert "crashed" not in doctor(broker.start(), 0)


@pytest.mark.long
def test_a_fatal_error_counts_as_a_crash(tmp_path) -> None:
    with running_broker(tmp_path / "data") as broker:
        broker.stop()
        options = [f"--set={name}={value}" for name, value in broker.settings.items()]
        assert subprocess.run([sys.executable, "-c", FATAL, "serve", *options]).returncode == 1
        assert "fatal error: a bug" in doctor(broker.start(), 0)


def test_problems_stand_together_until_each_is_corrected(tmp_path) -> None:
    keys = tmp_path / "keys"
    keys.write_text("11" * 32)
    encrypted = {"log.encryption.enable": "true", "log.encryption.key.location": str(keys)}
    with running_broker(tmp_path / "data", {**encrypted, "group.max.count": "1"}) as broker:
        kavka(broker, "topics create orders")
        kavka(broker, "produce orders", stdin="one\n")
        commit(broker, "only", ("orders", 0, 0))
        keys.write_text("22" * 32)
        wait_for("the lost key", lambda: "Encryption key missing" in doctor(broker, 1))
        assert "group.max.count=1" in doctor(broker, 1)
        keys.write_text("11" * 32 + "\n" + "22" * 32)
        wait_for("the key", lambda: "Encryption key missing" not in doctor(broker, 1))
        kavka(broker, "groups --delete --group only")
        doctor(broker, 0)


@pytest.mark.parametrize(
    ("error", "status"),
    [(RuntimeError(), 1), (KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED), 0)],
)
def test_a_failed_health_request_fails_unless_it_was_denied(monkeypatch, error, status) -> None:
    def fail(_) -> None:
        raise error

    monkeypatch.setattr(k30007_describe_health, "inspect", fail)
    with Kavka() as broker:
        assert on_fixture(broker, "doctor").returncode == status


@pytest.mark.long
def test_what_a_start_ignored_is_reported_with_details_only_for_admins(tmp_path) -> None:
    console = {"management.listener": f"127.0.0.1:{free_port()}"}
    access = {"super.users": "User:admin;User:ANONYMOUS"}
    with running_broker(tmp_path / "data", secured.settings(["eve"]) | console | access) as broker:
        port = free_port()
        for command in (
            "topics create hidden --config retention.ms=12345",
            "configs alter --user bob --add-config SCRAM-SHA-256=[password=Any-secret-1]",
            "acls --add --allow-principal User:eve --operation Describe --cluster",
            "configs alter --broker 1 --add-config listener.security.protocol.map="
            "[PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,MORE:PLAINTEXT],"
            f"listeners=[{broker.settings['listeners']},MORE://127.0.0.1:{port}]",
        ):
            done = kavka(broker, command)
            assert done.returncode == 0, done.stderr
        broker.stop()
        with closing(sqlite3.connect(broker.data_dir / STORE_FILE)) as store, store:
            for path, name in (("topics/hidden", "retention.ms"), ("users/bob", "SCRAM-SHA-256")):
                data = json.dumps({"version": 1, "config": {name: "nonsense"}}).encode()
                store.execute("UPDATE node SET data = ? WHERE path = ?", (data, f"/config/{path}"))
        with socket.create_server(("127.0.0.1", port)):
            broker.start()
        admin, viewer = log_in(broker, "admin"), log_in(broker, "eve")
        assert all(each in doctor(broker, 1) for each in ("topic hidden", "user bob", "MORE"))
        wait_for("the alarm", lambda: "topic hidden" in admin.get("/api/v1/alarms").text, 60)
        for path in ("/api/v1/health", "/api/v1/alarms", "/health", "/alarms"):
            assert "topic hidden" in admin.get(path).text
            text = viewer.get(path).text
            assert "compaction stopped" in text and "topic hidden" not in text


@pytest.mark.long
def test_the_heartbeat_url_is_validated_and_never_shown(tmp_path) -> None:
    console = {"management.listener": f"127.0.0.1:{free_port()}"}
    with running_broker(tmp_path / "data", console) as broker:
        browser, page = Browser(broker.console), "/alarms/channels"
        assert "Enter a URL" in submit(browser, page, do="heartbeat", heartbeat="nonsense").text
        shown = submit(browser, page, do="heartbeat", heartbeat=f"{broker.console}/s3cret").text
        assert "127.0.0.1 is called" in shown and "s3cret" not in shown
        assert browser.get("/api/v1/heartbeat").json["host"] == "127.0.0.1"
        assert "s3cret" not in browser.get("/api/v1/heartbeat").text
        assert "No heartbeat" in submit(browser, page, do="stop-heartbeat", sure="yes").text
