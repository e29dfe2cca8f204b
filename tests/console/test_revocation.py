"""Access ends with the user's credential, however that credential is changed."""

import asyncio
import http.client
import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from kavka.broker.handlers import k30013_check_access
from kavka.client.admin.users import delete_user, set_password
from kavka.management.api import session as session_api
from kavka.management.forwarding import ConsoleUser
from kavka.management.http import streams
from kavka.management.problems import Problem
from kavka.management.tasks import broker_settings, engine
from kavka.management.tasks.setting import NewSetting
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages import k50_describe_user_scram_credentials as k50
from kavka.protocol.messages.k30013_check_access import CheckAccessRequest
from kavka.wire_client import BrokerUnavailable
from tests.support import secured
from tests.support.admin import run_admin
from tests.support.broker_process import BrokerProcess, free_port, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.memory_store import MemoryCredentials, MemoryStore
from tests.support.wire import WireClient

API = "/api/v1"
PASSWORD = "Nests-in-9-chimneys"
JAAS = "listener.name.sasl_plaintext.plain.sasl.jaas.config"


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    settings = secured.settings(["jaas", "alice", "auditor"]) | {
        "management.listener": "127.0.0.1:0",
        "schema.registry.listener": f"127.0.0.1:{free_port()}",
        "password.encoder.secret": "for dynamic passwords",
    }
    for name in ("ANONYMOUS", "deleted", "changed", "recreated", "extended", "jaas"):
        settings["super.users"] += f";User:{name}"
    with running_broker(tmp_path_factory.mktemp("revocation") / "data", settings) as running:
        yield running


class User:
    """A user with a session and an API token."""

    def __init__(self, broker: BrokerProcess, name: str, password: str = "") -> None:
        self.broker = broker
        self.browser = Browser(broker.console)
        given = {"name": name, "password": password or secured.secret(name)}
        assert self.browser.send("POST", f"{API}/session", given).status == 204
        self.bearer = "Bearer " + self.browser.send("POST", f"{API}/tokens", {}).json["token"]

    def statuses(self) -> set[int]:
        console = Browser(self.broker.console)
        registry = Browser("http://" + self.broker.settings["schema.registry.listener"])
        return {
            self.browser.get(f"{API}/me").status,
            console.get(f"{API}/me", authorization=self.bearer).status,
            console.get("/metrics", authorization=self.bearer).status,
            registry.get("/subjects", authorization=self.bearer).status,
        }

    def start(self, method: str, path: str, **headers: str) -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection(self.browser.url.netloc, timeout=60)
        connection.request(method, API + path, None, {"authorization": self.bearer, **headers})
        return connection


def test_every_entrance_closes_with_the_credential(broker: BrokerProcess) -> None:
    def store(name: str, password: str = PASSWORD, mechanism: str = "SCRAM-SHA-512") -> None:
        run_admin(broker, lambda c: set_password(c, name, password, mechanisms=[mechanism]))

    users = []
    for name in ("deleted", "changed", "recreated", "extended"):
        store(name)
        users.append(User(broker, name, PASSWORD))
    extended, admin = users.pop(), User(broker, secured.ADMIN)
    admin.browser.send("POST", f"{API}/topics", {"topics": [{"name": "t", "partitions": 1}]})
    body = b'{"value": "late"}'
    headers = {"content-type": "application/json", "content-length": str(len(body))}
    slow = users[0].start("POST", "/topics/t/records", **headers)
    tails = [each.start("GET", "/topics/t/records:follow") for each in users]
    responses = [each.getresponse() for each in tails]
    assert all(each.statuses() == {200} for each in users)

    store("extended", mechanism="SCRAM-SHA-256")
    store("changed", PASSWORD + "!")
    run_admin(broker, lambda cluster: delete_user(cluster, "deleted"))
    run_admin(broker, lambda cluster: delete_user(cluster, "recreated"))
    store("recreated")

    wait_for("the revocations", lambda: all(each.statuses() == {401} for each in users))
    for connection, response in zip(tails, responses, strict=True):
        with closing(connection):
            assert b"event: error" in response.read(500)
    with closing(slow):
        slow.send(body)
        assert slow.getresponse().status == 401
    assert extended.statuses() == admin.statuses() == {200}
    again = User(broker, "changed", PASSWORD + "!")
    assert len(again.browser.get(f"{API}/tokens").json["tokens"]) == 1


def configure(broker: BrokerProcess, name: str, *credentials: str) -> str:
    done = kavka(broker, f"configs --alter --user {name}", "--add-config", ",".join(credentials))
    assert done.returncode == 0, done.stderr
    return done.stderr


def test_the_manuals_command_ends_the_old_password(broker: BrokerProcess) -> None:
    old = {"name": "carol", "password": "Old-pass-9-word"}
    run_admin(broker, lambda cluster: set_password(cluster, **old))
    assert "SCRAM-SHA-256" in configure(broker, "carol", f"SCRAM-SHA-512=[password={PASSWORD}]")
    User(broker, **old)
    manual = (Path(__file__).parents[2] / "docs/security.md").read_text()
    (command,) = re.findall(r"^kavka (.*) alice --context ", manual, re.MULTILINE)
    done = kavka(broker, command, "carol", "--password-file=-", stdin=PASSWORD)
    assert done.returncode == 0, done.stderr
    assert Browser(broker.console).send("POST", f"{API}/session", old).status == 401


def test_a_script_may_set_the_same_password_again(broker: BrokerProcess, monkeypatch) -> None:
    credential, users = f"SCRAM-SHA-512=[password={PASSWORD}]", {}
    with monkeypatch.context() as patch:
        patch.setattr("kavka.client.admin.users._SALT_BYTES", 25)  # as in Kafka's tools
        run_admin(broker, lambda cluster: set_password(cluster, "imported", PASSWORD))
    imported = User(broker, "imported", PASSWORD)
    configure(broker, "imported", credential)
    for name in ("same", "restored", "stronger", "standard"):
        configure(broker, name, credential)
        users[name] = User(broker, name, PASSWORD)
    configure(broker, "same", credential)
    configure(broker, "restored", "SCRAM-SHA-512=[password=another]")
    configure(broker, "restored", credential)
    configure(broker, "stronger", credential.replace("[", "[iterations=8192,"))
    run_admin(broker, lambda cluster: set_password(cluster, "standard", PASSWORD))  # as Kafka's do
    same = users.pop("same")
    wait_for("the revocations", lambda: all(each.statuses() == {401} for each in users.values()))
    assert same.statuses() == imported.statuses() == {200}


def test_only_those_who_may_alter_credentials_get_salts(broker: BrokerProcess) -> None:
    configure(broker, "salted", f"SCRAM-SHA-512=[password={PASSWORD}]")
    kavka(broker, "acls --add --allow-principal User:auditor --operation Describe --cluster")
    request = k50.DescribeUserScramCredentialsRequest(users=None, with_salts=True)
    for user in ("auditor", secured.ADMIN):
        with WireClient(int(secured.sasl_address(broker).rpartition(":")[2])) as wire:
            response = secured.log_in(wire, user).call(
                request, k50.DescribeUserScramCredentialsResponse, 0
            )
        assert bool(response.results[0].credential_infos[0].salt) == (user == secured.ADMIN)


def test_only_an_admin_lists_and_revokes_the_tokens_of_others(broker: BrokerProcess) -> None:
    alice, admin = User(broker, "alice").browser, User(broker, secured.ADMIN).browser
    ids = {t["user"]: t["id"] for t in admin.get(f"{API}/tokens:all").json["tokens"]}
    assert {t["user"] for t in admin.get(f"{API}/tokens").json["tokens"]} == {"admin"}
    assert ids["alice"] in admin.get("/access/tokens").text
    assert ids["admin"] not in alice.get("/access/tokens").text
    assert alice.get(f"{API}/tokens:all").status == 403
    assert alice.request("DELETE", f"{API}/tokens/{ids['admin']}").status == 404
    assert admin.request("DELETE", f"{API}/tokens/{ids['alice']}").status == 204
    assert alice.get(f"{API}/tokens").json["tokens"] == []


@pytest.mark.parametrize(("password", "expected"), [("now", ["run", "undo"]), ("old", ["undo"])])
def test_a_task_is_rolled_back(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, password: str, expected: list[str]
) -> None:
    credentials, steps = MemoryCredentials(bob=("now",)), []

    class Endless:
        async def run(self, job) -> None:
            steps.append("run")
            credentials.users["bob"] = ("next",)
            await asyncio.Event().wait()

        async def undo(self, job) -> None:
            steps.append("undo")

    async def run() -> str | None:
        tasks = engine.TaskEngine(
            MemoryStore({}), lambda _: None, str(tmp_path), credentials=credentials
        )
        user = ConsoleUser("bob", "", credentials=(password,))
        name = await tasks.begin(user, "setting", NewSetting("a", "b"))
        tasks.start()
        return (await tasks.wait_until_started(name)).error

    monkeypatch.setattr(engine, "kind_of", lambda _: Endless())
    assert asyncio.run(run()) == "Cancelled because the user's credentials changed"
    assert steps == expected


def test_a_change_of_settings_that_has_begun_is_finished(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    credentials, applied = MemoryCredentials(bob=("now",)), {}

    async def overrides(*_) -> dict[str, str]:
        return {"listeners": "public"}

    async def change(cluster, broker: int, values: dict[str, str]) -> None:
        applied[broker] = values["listeners"]
        if credentials.users.pop("bob", None):  # a JAAS user of the listener that was removed
            raise BrokerUnavailable("restarting")

    async def run() -> str:
        tasks = engine.TaskEngine(
            MemoryStore({}), lambda _: None, str(tmp_path), credentials=credentials
        )
        step = {broker: {"listeners": "private"} for broker in (1, 2)}
        user = ConsoleUser("bob", "", credentials=("now",))
        name = await tasks.begin(user, "broker_settings", broker_settings.NewSettings("", [step]))
        await asyncio.gather(*tasks._working.values())
        return (await tasks.all())[name].state

    monkeypatch.setattr(engine, "_RETRY_SECONDS", 0)
    monkeypatch.setattr(broker_settings, "_overrides", overrides)
    monkeypatch.setattr(broker_settings, "change", change)
    assert (asyncio.run(run()), applied) == ("success", {1: "private", 2: "private"})


def test_other_brokers_get_no_digests_of_credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    # Without ACLs, any client of the inter-broker listener counts as a broker.
    monkeypatch.setattr(k30013_check_access, "is_from_cluster", lambda *_: True)
    request = SimpleNamespace(connection=SimpleNamespace(principal="User:broker"))
    with pytest.raises(KafkaError) as raised:
        k30013_check_access.handle(None, request, CheckAccessRequest(credentials_of="admin"))
    assert raised.value.code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED


def test_a_download_is_left_incomplete(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(streams, "_CHECK_SECONDS", 0)
    sent = []

    async def check() -> None:
        if len(sent) > 1:
            raise Problem(401, "WRONG_TOKEN", "revoked")

    async def send(message: dict) -> None:
        sent.append(message)

    response = streams.guard(streams.GuardedStream([b"first", b"second"]), check)
    asyncio.run(response({"type": "http"}, asyncio.Event().wait, send))
    assert [(each["body"], each["more_body"]) for each in sent[1:]] == [(b"first", True)]


def test_a_changed_jaas_password_ends_only_its_users_logins(broker: BrokerProcess) -> None:
    user, admin = User(broker, "jaas"), User(broker, secured.ADMIN)
    starts = broker.log().count("Console started")
    change = {"configs": {JAAS: broker.settings[JAAS].replace("jaas-secret", "another")}}
    assert admin.browser.send("PATCH", f"{API}/brokers/1/configs", change).status == 204
    wait_for("the console's restart", lambda: broker.log().count("Console started") > starts)
    assert (user.statuses(), admin.statuses()) == ({401}, {200})


def test_a_login_during_the_users_creation_gets_the_new_fingerprints(monkeypatch) -> None:
    stored, sessions = {}, []

    async def current(name):
        return stored.get(name, ())

    async def check(name, password, address):
        stored[name] = ("new",)

    async def start_session(call, name, response, credentials):
        sessions.append(credentials)

    monkeypatch.setattr(session_api, "start_session", start_session)
    app = SimpleNamespace(
        credentials=SimpleNamespace(current=current), passwords=SimpleNamespace(check=check)
    )
    call = SimpleNamespace(app=app, optional_user=None, address="")
    asyncio.run(session_api.log_in(call, "bob", PASSWORD, None))
    assert sessions == [("new",)]
