"""Settings, users, tokens and the console's entries in backups and restores."""

import base64
import os
from contextlib import ExitStack
from pathlib import Path

import pytest
from click import ClickException

from kavka.cli.connection import ConnectionOptions
from kavka.client.admin.users import describe_users, set_password
from kavka.client.copy.store import Store
from kavka.client.copy.stored import Item
from kavka.client.copy.stored_access import StoredAccess
from kavka.protocol.messages import k38_create_delegation_token as create
from kavka.protocol.messages.k30019_restore_stored_data import Outcome
from kavka.protocol.sasl import scram
from tests.support import secured
from tests.support.broker_process import free_port, running_broker
from tests.support.browser import Browser
from tests.support.cli import run
from tests.support.console_api import API, log_in
from tests.support.registry_client import RegistryClient, avro

pytestmark = pytest.mark.long


class Site:
    """A broker on which the JAAS users admin and eve log in, and stored users with SCRAM."""

    def __init__(self, process, folder):
        self.process = process
        self.address = secured.sasl_address(process)
        self.files = {n: str(secured.client_file(n, folder / n)) for n in ("admin", "eve")}

    def __call__(self, command, *more):
        login = ("--bootstrap-server", self.address, "--command-config", self.files["admin"])
        done = run(*command.split(), *more, *login)
        assert done.returncode == 0, done
        return done.stdout

    def call(self, work, user="admin"):
        return ConnectionOptions(self.address, self.files[user], {}).run(work)

    def set_user(self, name, password="Pass-word-1"):
        self.call(lambda client: set_password(client, name, password))

    @property
    def users(self):
        return sorted(self.call(lambda client: describe_users(client, [])))

    def items(self):
        reading = self.call(lambda client: StoredAccess(client).read(with_secrets=True))
        return {(each.kind, each.name, each.key): each.value for each in reading.items}

    def back_up(self, directory, *options, user="admin", code=0):
        sides = ("--from", self.address, "--from-config", self.files[user], "--to", str(directory))
        return copy(*sides, *options, code=code)

    def restore(self, directory, *options, user="admin", code=0):
        sides = ("--from", str(directory), "--to", self.address, "--to-config", self.files[user])
        return copy(*sides, *options, code=code)


def copy(*line, code=0):
    done = run("copy", *line)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture
def site(tmp_path):
    """Return a function that starts a broker. A setting of None is left out."""
    with ExitStack() as stack:

        def start(changes=None):
            settings = secured.settings(["eve"]) | {"password.encoder.secret": os.urandom(8).hex()}
            settings["sasl.enabled.mechanisms"] = "PLAIN,SCRAM-SHA-256"
            settings = {k: v for k, v in (settings | (changes or {})).items() if v is not None}
            data = tmp_path / f"data-{os.urandom(4).hex()}"
            return Site(stack.enter_context(running_broker(data, settings)), tmp_path)

        yield start


def new_key(path):
    with path.open("a") as file:
        file.write(base64.b64encode(os.urandom(32)).decode() + "\n")
    return "--secrets-key", str(path)


@pytest.fixture
def key(tmp_path):
    return new_key(tmp_path / "key")


@pytest.fixture
def backup(tmp_path):
    return tmp_path / "backup"


def content(directory):
    return b"".join(each.read_bytes() for each in directory.rglob("*") if each.is_file())


def test_only_a_logged_in_super_user_gets_secrets_even_without_an_authorizer(site, backup, key):
    old = site({"authorizer.class.name": None, "super.users": "User:admin;User:ANONYMOUS"})
    old.set_user("alice")
    refusal = "Secrets need a logged-in member of super.users"
    assert refusal in old.back_up(backup, *key, user="eve", code=1)
    assert refusal in copy("--from", old.process.bootstrap, "--to", str(backup), *key, code=1)
    assert "Secrets (users: 1). To back them up" in old.back_up(backup, user="eve")
    assert Store(backup).manifest.latest.stored.sealed is None
    assert "Users: 1" in old.back_up(backup, *key)
    assert b"stored_key" not in content(backup)

    lines = [each for each in old.process.log().splitlines() if "ReadStoredData" in each]
    assert [("User:admin" in each, "denied" in each) for each in lines] == [
        (False, True),
        (False, True),
        (True, False),
    ]
    token = Item("console/logins", "0" * 64, value="{}")  # which does not call itself a secret
    with pytest.raises(ClickException, match="authorization failed"):
        old.call(lambda client: StoredAccess(client).add([token]), "eve")
    rule = Item("console/alarm-rules", "mine", value="[]")
    [result] = old.call(lambda client: StoredAccess(client).add([rule]), "eve")
    assert result.outcome == Outcome.REFUSED


def test_the_setting_of_a_plugin_may_be_a_password(site, backup, key):
    old, new = site(), site()
    prints = []
    for password in ("Hunter-two", "First-guess", "Hunter-two"):
        for scope in ("--broker-defaults", "--broker 1"):
            old(f"configs --alter {scope} --add-config reporter.password={password}")
        old.back_up(backup, *key)
        assert password.encode() not in content(backup)
        prints.append(set(Store(backup).manifest.latest.stored.secrets))
    assert not prints[0] & prints[2]  # or a guess could be checked against them
    new.restore(backup, *key)
    assert new.items() == {("brokers", n, "reporter.password"): "Hunter-two" for n in ("", "1")}


def test_a_restore_refuses_a_doubtful_key_before_it_writes(site, backup, key, tmp_path):
    old, new = site(), site()
    old("topics --create --topic orders")
    old.set_user("alice")
    old.back_up(backup, *key)
    new("acls --add --allow-principal User:eve --operation All --cluster")
    assert "outside the backup" in old.back_up(backup, *new_key(backup / ".key"), code=2)
    assert "lacks the key" in new.restore(backup, *new_key(tmp_path / "other"), code=1)
    assert "logged-in member" in new.restore(backup, *key, user="eve", code=1)
    assert "all topics" in new.restore(backup, *key, "--topic", "orders", code=1)
    assert "all topics" in new.restore(backup, *key, "--exclude-topic", "orders", code=1)
    assert "only for" in copy("--from", old.address, "--to", new.address, *key, code=2)
    assert "orders" not in new("topics --list")

    new.restore(backup, *new_key(Path(key[1])), "--exclude-topic", "absent")  # after a rotation
    assert new.users == ["alice"]


def test_revoked_users_stay_gone(site, backup, key):
    old, new = site(), site()
    for name in ("alice", "deleted", "leaked", "own"):
        old.set_user(name)
    old.back_up(backup, *key)
    old("users delete deleted")
    old.set_user("leaked", "Another-one-2")
    old.restore(backup, *key)
    assert old.users == ["alice", "leaked", "own"]
    old.back_up(backup)  # without the key

    new.set_user("own", "Third-pass-3")
    own = new.items()["users", "own", ""]
    report = new.restore(backup, *key, "--snapshot", "1")
    assert "keeps its own user own" in report and "Secrets (users: 1), which no backup" in report
    assert new.users == ["alice", "own"]
    assert new.items()["users", "own", ""] == own
    assert new.items()["users", "alice", ""] == old.items()["users", "alice", ""]

    new("users delete alice")
    new.restore(backup, *key)
    assert new.users == ["own"]


@pytest.mark.parametrize("ids", [{}, {"cluster.id": "MkU3OEVBNTcwNTJENDM2Qg"}])
def test_a_backup_continues_only_after_a_whole_restore(site, backup, key, ids):
    old, new = site(ids), site(ids)
    old("topics --create --topic orders")
    old("acls --add --allow-principal User:alice --consumer --topic orders --group billing")
    old.set_user("alice")
    old.back_up(backup, *key)
    old.back_up(backup, *key)
    before = {each: each.read_bytes() for each in backup.glob("snapshots/*")}
    for options in (["--dry-run", *key], ["--topic", "orders"], []):
        new.restore(backup, *options)
        assert new.users == []
        assert "backup of another cluster" in new.back_up(backup, *key, code=1)
    new.restore(backup, *key)
    assert "User:alice" in new("acls --list")
    assert "Snapshot: 3" in new.back_up(backup, *key)
    assert all(each.read_bytes() == data for each, data in before.items())
    assert "backup of another cluster" in old.back_up(backup, *key, code=1)


def test_an_earlier_snapshot_does_not_continue_the_backup(site, backup):
    old, new = site(), site()
    old("topics --create --topic orders")
    old.back_up(backup)
    old("topics --create --topic later")
    old.back_up(backup)
    for earlier in (["--snapshot", "1"], ["--until", "2040-01-01T00:00Z"]):
        assert "need a new directory" in new.restore(backup, *earlier)
        assert "backup of another cluster" in new.back_up(backup, code=1)
    for options in ([], ["--snapshot", "1", "--exclude-topic", "absent"]):
        assert "need a new directory" not in new.restore(backup, *options)
    new.back_up(backup)


def test_configs_come_back_without_addresses_or_a_lockout(site, backup, key):
    old, new, used = site(), site({"broker.id": "7"}), site()
    old("topics --create --topic orders")
    old("configs --alter --group jobs --add-config share.auto.offset.reset=earliest")
    old("configs --alter --broker-defaults --add-config log.retention.ms=7200000")
    own = "listener.name.sasl_plaintext"
    jaas = secured.jaas(["admin", "eve", "added"])
    for setting in (
        f"advertised.listeners=[{old.process.settings['listeners']}]",
        f"{own}.plain.sasl.jaas.config=[{jaas}]",
        "listener.name.plaintext.source.deny=127.0.0.0/8",
    ):
        old("configs --alter --broker 1 --add-config", setting)
    old.back_up(backup, *key)
    assert b"added-secret" not in content(backup)

    assert "keeps its own setting advertised.listeners" in new.restore(backup, *key)
    assert new.items() == {
        ("groups", "jobs", "share.auto.offset.reset"): "earliest",
        ("brokers", "", "log.retention.ms"): "7200000",
        ("brokers", "7", f"{own}.plain.sasl.jaas.config"): jaas,
        ("brokers", "7", "listener.name.plaintext.source.deny"): "127.0.0.0/8",
    }

    used("topics --create --topic unrelated")
    assert "such as unrelated" in used.restore(backup, "--allow-loss")
    assert [kind for kind, _, _ in used.items()] == ["groups"]

    risky = [
        Item("brokers", "1", f"{own}.source.deny", "127.0.0.0/8"),
        Item("brokers", "1", f"{own}.sasl.enabled.mechanisms", "SCRAM-SHA-256"),
        Item("brokers", "1", f"{own}.plain.sasl.jaas.config", secured.jaas(["eve"])),
        Item("brokers", "", "max.connections", "0"),
        Item("brokers", "1", f"{own}.allowed.principals", "User:eve"),
    ]
    results = used.call(lambda client: StoredAccess(client).add(risky))
    assert ["lock out" in each.message for each in results] == [True] * 4 + [False]
    assert used.items()["brokers", "1", f"{own}.allowed.principals"] == "User:admin;User:eve"


def test_a_stray_topic_does_not_cost_the_broker_settings(site, backup):
    old, new = site(), site()
    allowed = "listener.name.sasl_plaintext.allowed.principals"
    old(f"configs --alter --broker 1 --add-config {allowed}=User:admin")
    old.back_up(backup)
    new("topics --create --topic stray")
    assert "such as stray" in new.restore(backup, code=1)
    assert "backup of another cluster" in new.back_up(backup, code=1)
    new("topics --delete --topic stray")
    new.restore(backup)
    assert new.items() == {("brokers", "1", allowed): "User:admin"}


def test_a_broker_that_offers_an_old_protocol_gives_out_its_users(site, backup, key):
    old = site({"compatibility": "2.3.0"})
    credential = scram.create_credential(scram.ScramMechanism.SHA_256, "secret", b"salt", 4096)
    user = Item(
        "users", "ann", value=f'{{"SCRAM-SHA-256":"{scram.render_credential(credential)}"}}'
    )
    old.call(lambda client: StoredAccess(client).add([user]))
    assert "Users: 1" in old.back_up(backup, *key)


def test_acls_do_not_lock_out_the_user_who_restores_them(site, backup):
    old, new = site(), site({"allow.everyone.if.no.acl.found": "true"})
    old("acls --add --allow-principal User:alice --operation Describe --cluster")
    old.back_up(backup)
    assert "could lock out User:eve" in new.restore(backup, user="eve", code=1)
    old("acls --add --allow-principal User:eve --operation All --cluster")
    old.back_up(backup)
    new.restore(backup, user="eve")
    assert "User:alice" in new("acls --list")


def test_delegation_tokens_need_the_old_master_key(site, backup, key):
    old, same, other = (site({"delegation.token.master.key": each}) for each in "aab")
    request = create.CreateDelegationTokenRequest(max_lifetime_ms=-1)
    token = old.call(lambda client: client.send(request, create.CreateDelegationTokenResponse))
    old.back_up(backup, *key)
    assert f"no longer work: delegation token {token.token_id}" in other.restore(backup, *key)
    same.restore(backup, *key)

    file = backup.with_name("token.properties")
    file.write_text(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-256\nsasl.jaas.config="
        f'org.apache.kafka.common.security.scram.ScramLoginModule required tokenauth="true" '
        f'username="{token.token_id}" password="{base64.b64encode(token.hmac).decode()}";\n'
    )
    same.files["token"] = str(file)
    assert "not a delegation token" in same.back_up(backup, *key, user="token", code=1)


def test_only_a_whole_restore_takes_the_registry_over(tmp_path, backup):
    def start(name):
        address = f"127.0.0.1:{free_port()}"
        broker = running_broker(tmp_path / name, {"schema.registry.listener": address})
        return stack.enter_context(broker), RegistryClient(f"http://{address}")

    def is_reported(broker):
        return "registry cannot write" in run("doctor", "-b", broker.bootstrap).stdout

    with ExitStack() as stack:
        (old, old_registry), (new, registry) = start("old"), start("new")
        first = old_registry.register("orders-value", avro("a"))
        assert not is_reported(old)
        copy("--from", old.bootstrap, "--to", str(backup))
        copy("--from", str(backup), "--to", new.bootstrap, "--topic", "_schemas")
        assert registry.get("/mode") == {"mode": "READONLY"}
        assert is_reported(new)

        copy("--from", str(backup), "--to", new.bootstrap)
        assert not is_reported(new)
        assert registry.register("payments-value", avro("b")) == first + 1
        assert not is_reported(new)


def test_a_replaced_key_file_does_not_replace_the_secrets(site, backup, key, tmp_path):
    old, new = site(), site()
    old.set_user("alice")
    old.back_up(backup, *key)
    other = new_key(tmp_path / "other")
    for _ in range(2):
        assert "lacks the key" in old.back_up(backup, *other, code=1)
    old.back_up(backup, *other, "--allow-loss")
    new.restore(backup, *key)
    assert new.users == ["alice"]

    new_key(Path(key[1]))
    assert "Update your other copies" in old.back_up(backup, *key)
    assert "Warnings" not in old.back_up(backup, *key)


def test_a_later_restore_names_the_deleted_users_that_stay(site, backup, key):
    old, new = site(), site()
    for name in ("alice", "bob"):
        old.set_user(name)
    old.back_up(backup, *key)
    new.set_user("alice", "Her-own-pass-2")
    new.restore(backup, *key)
    old.back_up(backup, *key)
    assert "Deletions" not in new.restore(backup, *key)
    old("users delete bob")
    old.back_up(backup, *key)
    assert "lacks (users: 1): bob." in new.restore(backup, *key)
    old("users delete alice")
    old.back_up(backup, *key)
    assert "lacks (users: 2)." in new.restore(backup)


def test_a_restore_without_the_key_ends_with_what_is_missing(site, backup, key):
    old, new = site(), site()
    old.set_user("alice")
    old.back_up(backup)
    assert "(users: 1). Create them again" in new.restore(backup, *key).splitlines()[-1]
    old.back_up(backup, *key)
    report = new.restore(backup)
    assert "Done." not in report
    assert "(users: 1). To add them, restore again with --secrets-key" in report.splitlines()[-1]
    for options in (key, ()):
        report = new.restore(backup, *options)
        assert report.endswith("\nDone.\n") and "Secrets" not in report


def test_runs_without_the_key_bring_back_no_replaced_value(site, backup, key):
    console = f"127.0.0.1:{free_port()}"
    old, new = site({"management.listener": console}), site()
    browser = Browser(f"http://{console}")
    assert log_in(browser, "admin", "admin-secret") < 300

    def store(name, path):
        target = {"kind": "webhook", "url": f"http://127.0.0.1:9/{path}"}
        response = browser.send("PUT", f"{API}/channels/{name}", {"name": name, "target": target})
        assert response.status < 300, response.text

    for name in ("same", "changed", "recreated"):
        store(name, "first")
    for scope in ("--broker-defaults", "--broker 1"):
        old(f"configs --alter {scope} --add-config reporter.password=first")
    old.back_up(backup, *key)
    assert browser.request("DELETE", f"{API}/channels/recreated").status < 300
    for name in ("changed", "recreated"):
        store(name, "second")
    old("configs --alter --broker 1 --add-config reporter.password=second")
    old.process.stop()
    old.process.start()  # which changes nothing
    old.back_up(backup)
    assert "(broker settings: 1, alarm channels: 2)" in new.restore(backup, *key)
    assert {*new.items()} == {
        ("brokers", "", "reporter.password"),
        ("console/channels", "same", ""),
    }


def test_a_limit_for_single_hosts_does_not_lock_out_the_user(site):
    new = site()
    limits = ("127.0.0.1:0", "localhost:0", "127.0.0.1:500,127.0.0.9:0")
    items = [Item("brokers", "", "max.connections.per.ip.overrides", each) for each in limits]
    items.append(Item("brokers", "", "max.connections.per.ip", "0"))
    results = new.call(lambda client: StoredAccess(client).add(items))
    assert [each.outcome for each in results] == [Outcome.REFUSED] * 2 + [Outcome.STORED] * 2
    assert len(new.items()) == 2


def test_an_incomplete_alarm_rule_is_refused(site):
    rule = '{"name":"Lag","figure":"topic_messages","comparison":">","threshold":1}'
    values = ("{}", rule.replace("1", '"one"'), rule)
    items = [Item("console/alarm-rules", "mine", value=each) for each in values]
    results = site().call(lambda client: StoredAccess(client).add(items))
    assert [each.outcome for each in results] == [Outcome.REFUSED] * 2 + [Outcome.STORED]


def test_a_verification_says_that_it_has_not_compared_the_users(site, backup, key):
    old, new = site(), site()
    old("topics --create --topic orders")
    old.set_user("alice")
    old.back_up(backup, *key)
    new.restore(backup)  # without the key, so without alice
    old.set_user("bob")
    for verify in (old.back_up, new.restore):
        output = verify(backup, "--verify")
        assert "Not compared:\n  Broker settings, group configs, users" in output
        assert "No differences." not in output
        assert verify(backup, "--verify", "--topic", "orders").endswith("No differences.\n")


def test_thread_counts_come_back_however_far_they_are_from_the_targets(site, backup):
    old, new = site(), site()
    for io, background in ((16, 5), (32, 2), (40, 1)):
        old(f"configs --alter --broker-defaults --add-config num.io.threads={io}")
        old(f"configs --alter --broker 1 --add-config background.threads={background}")
    old.back_up(backup)
    new.restore(backup)
    assert new.items() == old.items()
    new.back_up(backup)


def test_restored_topics_do_not_count_as_recreated(site, backup):
    old, new, third = site(), site(), site()
    for name in ("orders", "purged", "redone"):
        old(f"topics --create --topic {name} --partitions 1")
        old(f"produce {name} --value one")
    old.back_up(backup)
    new.restore(backup)
    new("records delete --topic purged --partition 0 --before-offset 1 --execute")
    new("topics --delete --topic redone")
    new("topics --create --topic redone --partitions 1")
    new("produce redone --value other")
    report = new.back_up(backup)
    assert report.count("was recreated") == 1 and "redone was recreated" in report
    assert report.count("were restored") == 1

    report = third.restore(backup, "--dry-run")
    assert "orders: " not in report
    assert "purged: older records" in report and "redone: another generation" in report
    for option in (["--exact"], ["--snapshot", "1"]):
        report = third.restore(backup, "--dry-run", *option)
        assert "orders: " not in report and "purged: " not in report
