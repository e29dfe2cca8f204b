"""The registry in a broker's management process: startup, TLS, authentication, ACLs and audit."""

import asyncio
import contextlib
import json
import socket
import subprocess
import sys

import pytest
from click.testing import CliRunner
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import SerializationContext

from kavka.cli.commands.serve import serve
from kavka.client.admin.schema_registry import registry_urls
from kavka.client.admin.users import set_password
from kavka.client.connection import ClusterClient
from kavka.config.broker import BrokerConfig
from kavka.management.registry.access import anonymous_access
from kavka.wire_client import BrokerClient
from tests.console.brokers import consoles
from tests.support import secured
from tests.support.admin import run_admin
from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.protoc import message_class, new_pool, run_protoc
from tests.support.registry_client import RegistryClient, avro, basic, versions
from tests.support.tls_broker import tls_broker

SETTING = "schema.registry.listener"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    """A broker on which alice can write to ``orders`` and bob can read it."""
    settings = {
        **secured.settings(["alice", "bob"]),
        SETTING: f"127.0.0.1:{free_port()}",
        "schema.registry.anonymous.access": "false",
        "management.listener": f"127.0.0.1:{free_port()}",
    }
    with running_broker(tmp_path_factory.mktemp("broker") / "data", settings) as process:
        admin = AdminClient(secured.client_settings(process, secured.ADMIN))
        acls = [
            AclBinding(
                restype=ResourceType.TOPIC,
                name=topic,
                resource_pattern_type=ResourcePatternType.LITERAL,
                principal=f"User:{user}",
                host="*",
                operation=operation,
                permission_type=AclPermissionType.ALLOW,
            )
            for user, operation, topic in (
                ("alice", AclOperation.WRITE, "orders"),
                ("bob", AclOperation.READ, "orders"),
                ("alice", AclOperation.ALTER_CONFIGS, "returns"),
                ("alice", AclOperation.WRITE, "invoices"),
                ("alice", AclOperation.WRITE, "common.money.proto"),
                ("bob", AclOperation.READ, "invoices"),
            )
        ]
        for future in admin.create_acls(acls).values():
            future.result()
        yield process


def client(broker, user=None):
    headers = None if user is None else basic(user, secured.secret(user))
    return RegistryClient(f"http://{broker.settings[SETTING]}", headers)


def test_credentials_are_required_and_checked(broker):
    anonymous = client(broker)
    assert anonymous.send("GET", "/subjects").headers["www-authenticate"].startswith("Basic")
    assert client(broker, "alice").get("/") == {}
    for headers in (
        None,
        basic("alice", "wrong"),
        basic("alice", "kavka_wrong"),
        {"Authorization": "Basic ü"},
        {"Authorization": "Bearer kavka_wrong"},
    ):
        assert anonymous.code("GET", "/subjects", None, headers) == 401


def test_credentials_count_once_an_open_broker_has_a_user(tmp_path):
    with running_broker(tmp_path / "data", {SETTING: f"127.0.0.1:{free_port()}"}) as open_broker:
        registry = client(open_broker)
        run_admin(open_broker, lambda cluster: set_password(cluster, "alice", "Nests-in-9-eaves"))
        wait_for(
            "the check of passwords",
            lambda: registry.send("GET", "/", headers=basic("alice", "wrong")).status == 401,
        )
        assert registry.send("GET", "/", headers=basic("", "")).status == 200


def test_a_repeated_wrong_password_delays_only_itself(tmp_path):
    current, following = "Nests-in-9-eaves", "Nests-in-10-eaves"

    def status(password):
        return client(own).send("GET", "/", headers=basic("alice", password)).status

    with running_broker(tmp_path / "data", {SETTING: f"127.0.0.1:{free_port()}"}) as own:
        run_admin(own, lambda cluster: set_password(cluster, "alice", current))
        wait_for("the password's backoff", lambda: status(following) == 429)
        assert status(current) == 200
        run_admin(own, lambda cluster: set_password(cluster, "alice", following))
        assert status(following) == 200
        assert 429 in (status(f"guess-{number}") for number in range(10))


def test_a_token_acts_for_its_user(broker):
    console = RegistryClient(broker.console, {"Content-Type": "application/json"})
    login = {"name": "alice", "password": secured.secret("alice")}
    cookie = console.send("POST", "/api/v1/session", login).headers["set-cookie"].split(";")[0]
    token = json.loads(console.send("POST", "/api/v1/tokens", {}, {"Cookie": cookie}).data)["token"]
    for headers in ({"Authorization": f"Bearer {token}"}, basic("anyone", token)):
        registry = RegistryClient(client(broker).url, headers)
        assert registry.register("orders-key", '"long"')
        assert registry.code("POST", versions("payments-key"), {"schema": '"long"'}) == 40301


def test_subjects_follow_the_acls_of_their_topics(broker):
    admin, alice, bob = (client(broker, each) for each in (secured.ADMIN, "alice", "bob"))
    secret = admin.register("payments-value", avro("card", name="Payment"))
    order = alice.register("orders-value", avro("a"))
    assert bob.get(f"/schemas/ids/{order}")["schema"] == avro("a")
    assert "payments-value" not in bob.get("/subjects")
    assert secret not in [each["id"] for each in bob.get("/schemas")]
    admin.call("PUT", "/config/:.aliases:orders-value", {"alias": ":.:payments-value"})
    references = [{"name": "Payment", "subject": "payments-value", "version": 1}]
    for user, method, path, body in (
        (bob, "GET", f"/schemas/ids/{secret}", None),
        (bob, "GET", "/subjects/payments-value/versions/1", None),
        (bob, "GET", "/subjects/:.aliases:orders-value/versions/1", None),
        (bob, "POST", versions("orders-value"), {"schema": avro("a", "b")}),
        (alice, "POST", versions("orders-value"), {"schema": avro(), "references": references}),
        (alice, "POST", versions("orders-value"), {"schema": avro(), "id": 2**31 - 1}),
        (alice, "DELETE", "/subjects/orders-value", None),
        (alice, "PUT", "/config/orders-value", {"compatibility": "NONE"}),
        (alice, "PUT", "/mode?force=true", {"mode": "IMPORT"}),
    ):
        assert user.code(method, path, body) == 40301, path
    for line in (
        "RegisterSchema done resource=Subject:orders-value:1 principal=User:alice",
        "DeleteSubject denied resource=Subject:orders-value error=TOPIC_AUTHORIZATION_FAILED",
    ):
        wait_for(line, lambda line=line: line in broker.log())


def test_a_reader_gets_the_versions_that_its_schema_references(broker):
    admin, alice, bob = (client(broker, each) for each in (secured.ADMIN, "alice", "bob"))

    def proto(message, *imports):
        lines = "".join(f'import "{each}"; ' for each in imports)
        return {
            "schemaType": "PROTOBUF",
            "schema": f'syntax = "proto3"; {lines}message {message}',
            "references": [{"name": each, "subject": each, "version": 1} for each in imports],
        }

    unit, money = "common/unit.proto", "common/money.proto"
    admin.register(f":.shop:{unit}", **proto("Unit {}"))
    admin.register(f":.shop:{unit}", **proto("Unit { string name = 1; }"))
    admin.register(f":.shop:{money}", **proto("Money { Unit unit = 1; }", unit))
    units, order = versions(f":.shop:{unit}"), proto("Order { Money total = 1; }", money)
    assert bob.code("GET", f"{units}/1") == 40301
    admin.register(":.shop:orders-value", **order)
    assert "Money" in bob.get(versions(f":.shop:{money}") + "/1")["schema"]
    assert "Unit" in bob.get(f"{units}/1")["schema"]
    for rest in ("", "/2", "/3", "/latest", "/1/referencedby"):
        assert bob.code("GET", units + rest) == 40301
    assert alice.code("POST", versions(":.shop:orders-key"), order) == 40301


def test_reads_across_contexts_and_new_parameters_follow_the_acls(broker):
    admin, alice, bob = (client(broker, each) for each in (secured.ADMIN, "alice", "bob"))
    hidden = admin.register(":.far:salaries-value", avro("pay"))
    admin.register(":.far:address", avro("city", name="Address"))
    for subject in ("salaries-value", "address", "nowhere"):
        for rest in ("/1", "/latest", "/1/schema", "/1/referencedby", "/1?format=resolved"):
            assert bob.code("GET", versions(subject) + rest) == 40301
        assert bob.code("POST", f"/subjects/{subject}", {"schema": avro("pay")}) == 40301
    assert bob.code("GET", f"/schemas/ids/{hidden}?subject=salaries-value") == 40301

    references = [{"name": "Address", "subject": "address", "version": 1}]
    invoice = avro({"name": "to", "type": "Address"})
    admin.register(":.far:invoices-key", invoice, references=references)
    assert "city" in bob.get("/subjects/invoices-key/versions/latest?format=resolved")["schema"]
    assert "city" in bob.get("/subjects/address/versions/1")["schema"]
    assert bob.code("GET", "/subjects/address/versions/latest") == 40301

    admin.call("PUT", "/config/:.far:orders-key", {"alias": "salaries-value"})
    admin.call("PUT", "/config/:.far:secret", {"alias": "invoices-key"})
    [listed] = bob.get("/schemas?aliases=true&subjectPrefix=:.far:")
    assert listed["subject"] == ":.far:invoices-key" and "aliases" not in listed
    forced = versions(":.far:invoices-key") + "?force=true"
    assert "ALTER_CONFIGS" in alice.error("POST", forced, {"schema": '"int"'})[1]
    assert alice.code("DELETE", "/mode/:.far:?recursive=true") == 40301


def test_a_broker_without_the_extra_says_what_works(monkeypatch):
    monkeypatch.setitem(sys.modules, "jsonschema", None)
    monkeypatch.setattr("kavka.cli.commands.serve._serve_ephemeral", lambda *_: 0)
    monkeypatch.setattr("gc.disable", lambda: None)
    printed = CliRunner().invoke(serve, ["--ephemeral", "--schema-registry"]).stderr
    assert printed.startswith("kavka: Note: the schema registry will accept AVRO and PROTOBUF")
    assert "To add JSON, run pip install" in printed


def test_the_guides_recipes_for_writers_with_imports(broker, tmp_path):
    sources = {
        "common/money.proto": 'syntax = "proto3"; message Money { int64 cents = 1; }',
        "invoice.proto": 'syntax = "proto3"; import "common/money.proto"; '
        "message Invoice { Money total = 1; }",
    }
    kind = message_class(new_pool(run_protoc(tmp_path, sources).values()), "Invoice")
    invoice = kind(total={"cents": 5})

    def registry(user):
        login = f"{user}:{secured.secret(user)}"
        return SchemaRegistryClient({"url": client(broker).url, "basic.auth.user.info": login})

    dotted = {"reference.subject.name.strategy": lambda _, file: file.name.replace("/", ".")}
    for user, part, config in (
        (secured.ADMIN, "value", {}),
        ("alice", "value", {"auto.register.schemas": False, "use.latest.version": True}),
        ("alice", "key", dotted),
    ):
        context = SerializationContext("invoices", part)
        data = ProtobufSerializer(kind, registry(user), config)(invoice, context)
        assert ProtobufDeserializer(kind, {}, registry("bob"))(data, context) == invoice


def test_entering_import_mode_purges_only_with_the_permission_to_delete(broker):
    admin, alice = client(broker, secured.ADMIN), client(broker, "alice")
    path, mode = "/mode/returns-value", {"mode": "IMPORT"}
    schema = admin.register("returns-value", avro("a", name="Return"))
    admin.call("DELETE", "/subjects/returns-value")
    code, message = alice.error("PUT", path, mode)
    assert code == 40301 and "DELETE on the topic" in message
    alice.call("PUT", f"{path}?force=true", mode)  # keeps all versions
    alice.call("DELETE", path)
    assert admin.get(f"/schemas/ids/{schema}")
    admin.call("PUT", path, mode)
    assert admin.code("GET", f"/schemas/ids/{schema}") == 40403


async def discover(port):
    def connect(address):
        return BrokerClient.connect(address, "test", request_timeout=60)

    async with ClusterClient([("127.0.0.1", port)], connect) as cluster:
        return await registry_urls(cluster)


@pytest.mark.long
def test_without_a_console_it_starts_on_demand_with_tls(tmp_path):
    address = f"127.0.0.1:{free_port()}"
    with tls_broker(tmp_path, {SETTING: address}) as broker:
        assert asyncio.run(discover(broker.process.port)) == [f"https://{address}"]
        assert consoles(broker.process) == []
        registry = RegistryClient(f"https://{address}", tls=broker.context())
        assert registry.register("s", avro("a")) == 1
        assert registry.code("GET", "/subjects", None, {"X-Forwarded-For": "192.0.2.1"}) == 401


@pytest.mark.long
def test_schemas_survive_a_kill(tmp_path):
    address = f"127.0.0.1:{free_port()}"
    with running_broker(tmp_path / "data", {SETTING: address}) as broker:
        registry = RegistryClient(f"http://{address}")
        assert registry.register("s", avro("a")) == 1
        broker.kill()
        broker.start()
        assert registry.register("s", avro("a", "b")) == 2
        assert registry.get(versions("s")) == [1, 2]


@pytest.mark.long
def test_the_console_joins_a_running_registry_once_its_port_is_free(tmp_path):
    address, console = f"127.0.0.1:{free_port()}", ("127.0.0.1", free_port())
    # Only the default address is bound later, so the default is moved to a test port.
    code = f"""if True:
        from kavka.__main__ import main
        from kavka.broker.console_host import host
        address_of = host.address_of
        host.address_of = lambda config, *setting: (
            address_of(config, *setting) if setting
            else address_of(config)._replace(port={console[1]})
        )
        main()"""
    settings = {
        "port": free_port(),
        "log.dirs": tmp_path,
        SETTING: address,
    }
    command = [
        sys.executable,
        "-c",
        code,
        "serve",
        *(f"--set={k}={v}" for k, v in settings.items()),
    ]
    registry = RegistryClient(f"http://{address}")

    def is_console_up():
        with contextlib.suppress(ConnectionError):
            return (
                RegistryClient("http://{}:{}".format(*console)).send("GET", "/livez").status == 200
            )
        return False

    with (
        socket.create_server(console) as taken,
        subprocess.Popen(command, stdout=subprocess.PIPE) as process,
    ):
        try:
            assert f"schema_registry={registry.url}".encode() in process.stdout.readline()
            assert registry.register("s", avro("a")) == 1
            taken.close()
            wait_for("the console", is_console_up)
            assert registry.get("/subjects") == ["s"]
        finally:
            process.terminate()


@pytest.mark.parametrize(
    ("arguments", "address"),
    [
        ([], "127.0.0.1:8081"),
        (["--set", "management.listener=:9999"], ":8081"),
        (["--set", "management.listener="], "127.0.0.1:8081"),
        (["--set", f"{SETTING}=[::1]:1234"], "[::1]:1234"),
    ],
)
def test_the_flag_chooses_the_address(monkeypatch, arguments, address):
    configs = []
    monkeypatch.setattr("kavka.cli.commands.serve.run", configs.append)
    monkeypatch.setattr("gc.disable", lambda: None)
    CliRunner().invoke(serve, ["--schema-registry", *arguments], catch_exceptions=False)
    assert configs[0].get_str(SETTING) == address


@pytest.mark.parametrize(
    ("registry", "listeners", "settings", "expected"),
    [
        ("127.0.0.1", "PLAINTEXT://127.0.0.1:1", {}, "local"),
        ("127.0.0.1", "PLAINTEXT://127.0.0.1:1", {"management.local.access": "none"}, "none"),
        ("127.0.0.1", "SASL_PLAINTEXT://:1", {}, "none"),
        ("", "PLAINTEXT://:1", {}, "all"),
        ("", "PLAINTEXT://127.0.0.1:1", {}, "none"),
        ("", "PLAINTEXT://:1,SASL_PLAINTEXT://:2", {}, "none"),
        ("", "PLAINTEXT://:1", {"source.allow": "192.0.2.0/24"}, "none"),
        ("", "SASL_PLAINTEXT://:1", {"schema.registry.anonymous.access": "true"}, "all"),
    ],
)
def test_anonymous_clients_get_no_more_than_the_broker_gives_them(
    registry, listeners, settings, expected
):
    protocol = listeners.partition(":")[0]
    own = {"listeners": listeners, "security.inter.broker.protocol": protocol}
    config = BrokerConfig({SETTING: f"{registry}:8081", **own, **settings})
    assert anonymous_access(config) == expected
