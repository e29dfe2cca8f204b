"""A secured broker is backed up under load, lost, and replaced with one restore."""

import base64
import os
import shutil
import ssl
import subprocess
import sys
import threading
from contextlib import closing, contextmanager

import pytest
from confluent_kafka import Consumer, Producer

from tests.manual.blocks import ROOT, blocks
from tests.support.broker_process import free_port, wait_for
from tests.support.browser import Browser
from tests.support.console_api import API, log_in
from tests.support.receivers import running_hook
from tests.support.registry_client import RegistryClient, avro, basic

pytestmark = pytest.mark.long

PASSWORDS = {"admin": "Kept-safe-0", "alice": "Wonder-land-1", "bob": "Builder-can-2"}
WEBHOOK_SECRET = "only-the-hook-knows"


class Machine:
    """The files that the installation guide creates, and the commands that use them."""

    def __init__(self, folder):
        self.folder = folder
        self.address, self.console, self.registry = (f"localhost:{free_port()}" for _ in range(3))
        config = folder / "server.properties"
        config.write_text(
            f"listeners=SASL_SSL://{self.address}\nlog.dirs={folder}/data\n"
            f"management.listener={self.console}\nschema.registry.listener={self.registry}\n"
            "authorizer.class.name=kafka.security.authorizer.AclAuthorizer\n"
            "super.users=User:admin\n"
        )
        self.kavka("certs generate --host localhost --config server.properties --user admin")
        config.write_text(config.read_text() + (folder / "certs/server.tls.properties").read_text())
        self.tls = ssl.create_default_context(cafile=folder / "certs/ca.crt")
        for user in PASSWORDS:
            lines = (f"{name}={value}\n" for name, value in self.settings(user).items())
            (folder / f"{user}.properties").write_text("".join(lines))

    def settings(self, user):
        return {
            "bootstrap.servers": self.address,
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(self.folder / "certs/ca.crt"),
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": user,
            "sasl.password": PASSWORDS[user],
        }

    def kavka(self, command, user=None, stdin=""):
        context = ["--context", f"{user}.properties"] if user else []
        line = [sys.executable, "-m", "kavka", *command.split(), *context]
        done = subprocess.run(line, cwd=self.folder, input=stdin, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    @contextmanager
    def running(self):
        """Run a new broker, and then lose it."""
        self.kavka("users set admin --config server.properties", stdin=PASSWORDS["admin"])
        line = [sys.executable, "-m", "kavka", "serve", "--config", "server.properties"]
        with subprocess.Popen(line, cwd=self.folder, stdout=subprocess.PIPE, text=True) as process:
            try:
                assert "is ready" in process.stdout.readline()
                yield
            finally:
                process.terminate()
        shutil.rmtree(self.folder / "data")

    def browser(self, user=None):
        browser = Browser(f"https://{self.console}", self.tls)
        assert user is None or log_in(browser, user, PASSWORDS[user]) < 300
        return browser

    def schemas(self):
        login = basic("admin", PASSWORDS["admin"])
        return RegistryClient(f"https://{self.registry}", login, self.tls)

    def consume(self, count):
        """Return the offsets of the next records of Bob's group, and commit them."""
        settings = {"group.id": "billing", "auto.offset.reset": "earliest", "log_level": 0}
        with closing(Consumer(self.settings("bob") | settings)) as consumer:
            consumer.subscribe(["orders"])
            return [consumer.poll(120).offset() for _ in range(count)]

    @contextmanager
    def under_load(self):
        producer, stop = Producer(self.settings("alice")), threading.Event()

        def produce():
            while not stop.wait(0.005):
                producer.produce("orders", os.urandom(500))

        thread = threading.Thread(target=produce)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()
        assert producer.flush(120) == 0


def restore_of_the_guide(machine):
    [text] = (b.text for b in blocks(ROOT / "docs/copy.md", "sh") if "--to-config" in b.text)
    text = text.removeprefix("kavka ").replace("\\\n", "")
    text = text.replace("/var/lib/kavka-backup", "./backup")
    return text.replace("kafka.example.org:9093", machine.address)


def put(browser, path, body):
    response = browser.send("PUT", f"{API}/{path}", body)
    assert response.status < 300, response.text


def test_one_restore_brings_the_service_back(tmp_path):
    machine = Machine(tmp_path)
    kavka, backup = machine.kavka, tmp_path / "backup"
    (tmp_path / "backup.key").write_bytes(base64.b64encode(os.urandom(32)))
    nightly = "copy --to ./backup --secrets-key backup.key"
    take_jobs = "consume jobs --share --group workers --max-messages"

    with running_hook() as hook:
        with machine.running():
            for user in ("alice", "bob"):
                kavka(f"users set {user}", "admin", PASSWORDS[user])
            for topic, group in (("orders", "billing"), ("jobs", "workers")):
                kavka(f"topics create {topic} --partitions 1", "admin")
                grant = f"acls add --topic {topic} --allow-principal"
                kavka(f"{grant} User:alice --producer", "admin")
                kavka(f"{grant} User:bob --consumer --group {group}", "admin")
            reset = "share.auto.offset.reset=earliest"
            kavka(f"configs alter --group workers --add-config {reset}", "admin")
            kavka("produce jobs", "alice", "one\ntwo\n")
            assert kavka(f"{take_jobs} 2", "bob").split() == ["one", "two"]
            kavka("produce jobs", "alice", "three\n")
            kavka("produce scratch", "admin", "deleted before the last snapshot\n")
            first_id = machine.schemas().register("orders-value", avro("amount"))

            admin, alice = machine.browser("admin"), machine.browser("alice")
            target = {"kind": "webhook", "url": hook.url, "headers": {"x-key": WEBHOOK_SECRET}}
            put(admin, "channels/pager", {"name": "Pager", "target": target})
            rule = {"name": "Refund", "figure": "topic_messages", "where": {"topic": "refunds"}}
            condition = {"comparison": ">", "threshold": 0, "periods": 1}
            put(admin, "alarm-rules/refund", rule | condition)
            tokens = {
                label: owner.send("POST", f"{API}/tokens", {"label": label}).json["token"]
                for label, owner in (("kept", alice), ("revoked", alice), ("scraper", admin))
            }
            with machine.under_load():
                assert machine.consume(5) == [0, 1, 2, 3, 4]
                kavka(nightly, "admin")
                listed = alice.get(f"{API}/tokens").json["tokens"]
                [revoked] = (each["id"] for each in listed if each["label"] == "revoked")
                assert alice.request("DELETE", f"{API}/tokens/{revoked}").status < 300
                kavka("topics delete scratch", "admin")
                kavka(nightly, "admin")

        files = {each: each.read_bytes() for each in backup.glob("*/*")}
        everything = b"".join([*files.values(), (backup / "manifest.json").read_bytes()])
        for secret in (*PASSWORDS.values(), *tokens.values(), WEBHOOK_SECRET, hook.url, "salt="):
            assert secret.encode() not in everything
        assert revoked.encode() not in everything

        with machine.running():
            report = kavka(restore_of_the_guide(machine))
            [dead] = (line for line in report.splitlines() if "no longer work" in line)
            assert "scraper of admin" in dead and "kept" not in dead
            assert "scratch" not in kavka("topics list", "admin")

            kavka("produce orders", "alice", "after\n")
            assert machine.consume(1) == [5]
            assert kavka(f"{take_jobs} 1", "bob").split() == ["three"]
            assert "earliest" in kavka("configs describe --group workers", "admin")
            kavka("produce refunds", "admin", "raises the alarm\n")
            wait_for("the alarm", lambda: any(e["rule"] == "refund" for e in hook.accepted), 120)
            assert hook.requests[-1].headers["x-key"] == WEBHOOK_SECRET
            assert machine.schemas().register("jobs-value", avro("task")) == first_id + 1
            statuses = {
                label: machine.browser().get(f"{API}/me", authorization=f"Bearer {token}").status
                for label, token in tokens.items()
            }
            assert statuses == {"kept": 200, "revoked": 401, "scraper": 401}

            assert "Snapshot: 3" in kavka(nightly, "admin")
            kavka("backup prune ./backup --keep-within 30d")
            kavka("backup check ./backup --max-age 26h")
            assert all(each.read_bytes() == data for each, data in files.items())
