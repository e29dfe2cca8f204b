"""Commands act on the cluster that the user chose, although another one runs on this host."""

import asyncio
import io
import shutil
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import SimpleNamespace

import pytest

from kavka.cli.rest import registry_discovery
from kavka.client.admin import schema_registry
from kavka.client.connection import ClusterClient
from kavka.client.settings import open_cluster, parse_settings, read_file
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from tests.support import secured
from tests.support.broker_process import free_port, running_broker
from tests.support.browser import Browser
from tests.support.cli import run
from tests.support.round_trips import count_round_trips

CONSOLE = "management.listener"
REGISTRY = "schema.registry.listener"


def url(broker, setting, scheme="http"):
    return f"{scheme}://{broker.settings[setting]}"


def services():
    return {each: f"127.0.0.1:{free_port()}" for each in (CONSOLE, REGISTRY)}


def output(line, status=0):
    done = run(*line.split())
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture(scope="module")
def dev(tmp_path_factory):
    settings = {**secured.settings([]), "authorizer.class.name": "", **services()}
    with running_broker(tmp_path_factory.mktemp("dev") / "data", settings) as broker:
        output(f"topics create in-dev -b {broker.bootstrap}")
        output(f"schemas list --schema-registry-url {url(broker, REGISTRY)}")
        yield broker


@pytest.fixture(scope="module")
def prod(tmp_path_factory):
    directory = tmp_path_factory.mktemp("prod")
    output(f"certs generate --dir {directory}/certs --host 127.0.0.1")
    settings = {
        **secured.settings([]),
        **read_file(f"{directory}/certs/server.tls.properties"),
        **services(),
        "listeners": f"PLAINTEXT://127.0.0.1:{free_port()},SASL_SSL://127.0.0.1:{free_port()}",
        "listener.name.sasl_ssl.plain.sasl.jaas.config": secured.jaas([secured.ADMIN]),
        "super.users": "User:admin;User:ANONYMOUS",
        "schema.registry.anonymous.access": "false",
    }
    with running_broker(directory / "data", settings) as broker:
        output(f"topics create in-prod -b {broker.bootstrap}")
        yield broker


@pytest.fixture(autouse=True)
def laptop(dev, prod, tmp_path, monkeypatch):
    """Make ``dev`` the local default, and ``prod/client`` a client file from another host."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KAVKA_INSTANCES", str(tmp_path))
    monkeypatch.setattr("kavka.client.settings.DEFAULT_SERVERS", dev.bootstrap)
    monkeypatch.setattr("kavka.cli.rest.console_client._DEFAULT_URL", url(dev, CONSOLE))
    monkeypatch.setattr("kavka.client.identity._SECONDS", 60)
    Path("password").write_text("Nests-in-9-chimneys")
    Path("prod").mkdir()
    shutil.copy(prod.data_dir.parent / "certs/ca.crt", "prod")
    secured.client_file(secured.ADMIN, Path("prod/client"))
    configure(
        f"bootstrap.servers={secured.sasl_address(prod)}",
        "security.protocol=SASL_SSL",
        "ssl.truststore.location=/on/the/server/ca.crt",
        f"console.url={url(prod, CONSOLE, 'https')}",
    )


def configure(*lines):
    with Path("prod/client").open("a") as file:
        print(*lines, sep="\n", file=file)


@pytest.fixture
def stranger():
    """An HTTP server that records each request's method and credentials, and returns ``status``."""

    class Handler(BaseHTTPRequestHandler):
        def respond(self):
            server.seen.add((self.command, self.headers["Authorization"]))
            self.send_error(server.status)

        do_GET = do_POST = respond

    with HTTPServer(("127.0.0.1", free_port()), Handler) as server:
        server.seen = set()
        server.status = 401
        server.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def returning(value):
    async def function(*_):
        return value

    return function


# -- the discovered registry ----------------------------------------------------------------


def test_another_clusters_registry_is_rejected(dev, prod, monkeypatch):
    async def announced(cluster):
        await cluster.brokers()
        return [url(dev, REGISTRY)]

    monkeypatch.setattr(schema_registry, "registry_urls", announced)
    assert "--schema-registry-url" in output(f"schemas list -b {prod.bootstrap}", 1)


@pytest.mark.parametrize(
    ("is_local", "status"), [(False, 401), (False, 200), (True, 200), (True, 404)]
)
def test_an_unidentified_registry_gets_no_password(stranger, monkeypatch, is_local, status):
    stranger.status = status
    monkeypatch.setattr(schema_registry, "registry_urls", returning([stranger.url]))
    monkeypatch.setattr(registry_discovery, "is_this_host", returning(is_local))
    assert "--schema-registry-url" in output("schemas list --context prod/client", 1)
    assert stranger.seen == {("GET", None)}


def test_a_published_registry_is_identified_by_id_or_certificate(dev, monkeypatch):
    monkeypatch.setattr(registry_discovery, "is_this_host", returning(False))
    output(f"schemas list -b {dev.bootstrap}")
    output("schemas list --context prod/client")


# -- advertised addresses -------------------------------------------------------------------


def test_a_forwarded_port_does_not_lead_to_the_local_cluster(dev, tmp_path, monkeypatch):
    with running_broker(tmp_path / "data") as remote:
        output(f"topics create in-dev -b {remote.bootstrap}")
    advertised = {"advertised.listeners": f"PLAINTEXT://{dev.bootstrap}"}
    with running_broker(tmp_path / "data", advertised) as remote:
        at = f"-b {remote.settings['listeners'].removeprefix('PLAINTEXT://')}"
        for line in (
            "topics delete in-dev",
            "produce in-dev --value x",
            "consume in-dev",
            "groups list",
            "schemas list",
            "doctor",
        ):
            assert "leads to another cluster" in output(f"{line} {at}", 1), line
        assert "in-dev" in output("topics list")
        monkeypatch.setattr(ClusterClient, "_cluster_id_at", returning(None))
        output(f"groups list {at}")


def test_a_broker_that_restarts_with_a_new_id_passes(tmp_path):
    port = free_port()
    settings = {"listeners": f"PLAINTEXT://127.0.0.1:{port}"}

    async def across_restart():
        async with open_cluster(parse_settings({}, f"localhost:{port}")) as cluster:
            with running_broker(tmp_path / "first", settings):
                (node,) = await cluster.brokers()
            with running_broker(tmp_path / "second", settings):
                response = await cluster.send(MetadataRequest(topics=[]), MetadataResponse, node)
            assert response.cluster_id != cluster.cluster_id

    asyncio.run(across_restart())


def test_the_check_takes_no_round_trip(dev):
    counts = []
    for host in ("127.0.0.1", "localhost"):
        with count_round_trips() as traffic:
            output(f"groups list -b {host}:{dev.port}")
        counts.append(traffic.round_trips - traffic.connections)
    assert counts[1] == counts[0] + 1  # ApiVersions on the second connection


# -- contexts -------------------------------------------------------------------------------


def test_a_context_beats_the_other_variables(dev, prod, stranger, monkeypatch):
    monkeypatch.setenv("KAVKA_BOOTSTRAP_SERVER", dev.bootstrap)
    for name in ("CONSOLE", "SCHEMA_REGISTRY_URL", "TOKEN", "CA_FILE", "COMMAND_CONFIG", "CONTEXT"):
        monkeypatch.setenv(f"KAVKA_{name}", stranger.url)
    configure(f"schema.registry.url={url(prod, REGISTRY, 'https')}")
    for line, expected in {
        "topics list": "in-prod",
        "users set bob --password-file password": "Saved",
        "listeners list": "SASL_SSL",
        "schemas list": "",
        "audit verify": "broker",
        "copy --to ./backup": "in-prod",
    }.items():
        text = output(f"--context prod/client {line}")
        assert expected in text and "Warning:" not in text
    monkeypatch.delenv("KAVKA_COMMAND_CONFIG")
    assert "bob" in output(f"users list -b {prod.bootstrap}")
    assert not stranger.seen


@pytest.mark.parametrize(
    ("variable", "line"),
    [
        ("BOOTSTRAP_SERVER", "topics list"),
        ("BOOTSTRAP_SERVER", "doctor"),
        ("BOOTSTRAP_SERVER", "tasks list"),
        ("BOOTSTRAP_SERVER", "copy --to ./backup --dry-run"),
        ("COMMAND_CONFIG", "topics list"),
        ("CONSOLE", "tasks list"),
        ("SCHEMA_REGISTRY_URL", "schemas list"),
    ],
)
def test_an_exported_context_must_agree_with_the_other_variables(
    prod, stranger, monkeypatch, variable, line
):
    other = stranger.url.removeprefix("http://")
    Path("other").write_text(f"bootstrap.servers={other}")
    own, rival = {
        "BOOTSTRAP_SERVER": (secured.sasl_address(prod).replace("127.0.0.1", "localhost"), other),
        "COMMAND_CONFIG": ("prod/client", "other"),
        "CONSOLE": (url(prod, CONSOLE, "https") + "/", stranger.url),
        "SCHEMA_REGISTRY_URL": (url(prod, REGISTRY, "https"), stranger.url),
    }[variable]
    monkeypatch.setenv("KAVKA_CONTEXT", "prod/client")
    monkeypatch.setenv(f"KAVKA_{variable}", own)
    assert f"KAVKA_{variable}" not in run(*line.split()).stderr
    monkeypatch.setenv(f"KAVKA_{variable}", rival)
    monkeypatch.setattr("kavka.client.identity._SECONDS", 0.2)  # the stranger is no broker
    cluster = f"prod/client ({secured.sasl_address(prod)})"
    assert f"selects {cluster}, but KAVKA_{variable} seems" in output(line, 1)
    assert not stranger.seen


@pytest.mark.parametrize("variable", ["KAVKA_CONTEXT", "KAVKA_COMMAND_CONFIG"])
def test_variables_must_name_one_cluster(dev, prod, monkeypatch, variable):
    monkeypatch.setenv(variable, "prod/client")
    monkeypatch.setenv("KAVKA_BOOTSTRAP_SERVER", dev.bootstrap)
    assert "Unset one of them" in output("topics delete in-prod", 1)
    monkeypatch.setenv("KAVKA_BOOTSTRAP_SERVER", prod.bootstrap)  # another listener
    done = run("topics", "list")
    assert "in-prod" in done.stdout and done.stderr == ""


@pytest.mark.parametrize("variable", ["KAVKA_CONTEXT", "KAVKA_COMMAND_CONFIG"])
def test_a_files_console_must_belong_to_its_brokers(dev, closed_address, monkeypatch, variable):
    monkeypatch.setenv(variable, "prod/client")
    output("tasks list")
    configure(f"console.url={url(dev, CONSOLE)}")
    assert "belongs to another cluster" in output("capacity threshold 90", 1)
    Path("dev.conf").write_text(f"bootstrap.servers={dev.bootstrap}")
    assert "capacity" not in output("configs describe --broker-defaults --context dev.conf")
    output(f"tasks list --console {url(dev, CONSOLE)}")
    configure(f"bootstrap.servers={closed_address}")  # as if only the console were forwarded
    output("tasks list")


def test_a_broker_list_is_not_replaced_by_the_variable(dev, prod, monkeypatch):
    Path("dev.conf").write_text(f"metadata.broker.list={dev.bootstrap}")
    monkeypatch.setenv("KAVKA_BOOTSTRAP_SERVER", prod.bootstrap)
    assert "in-dev" in output("topics list --command-config dev.conf")
    monkeypatch.setenv("KAVKA_COMMAND_CONFIG", "dev.conf")
    assert "Unset one of them" in output("topics list", 1)
    port = dev.bootstrap.rpartition(":")[2]
    monkeypatch.setenv("KAVKA_BOOTSTRAP_SERVER", f"localhost:{port}")  # the same broker
    done = run("topics", "list")
    assert "in-dev" in done.stdout and done.stderr == ""


def test_a_copied_cluster_id_does_not_make_two_clusters_one(prod, tmp_path, monkeypatch):
    cluster_id = read_file(f"{prod.data_dir}/meta.properties")["cluster.id"]
    with running_broker(tmp_path / "data", {"cluster.id": cluster_id}) as namesake:
        monkeypatch.setenv("KAVKA_CONTEXT", "prod/client")
        monkeypatch.setenv("KAVKA_BOOTSTRAP_SERVER", namesake.bootstrap)
        assert "Unset one of them" in output("topics list", 1)


def test_a_confirmation_names_an_exported_context(prod, monkeypatch):
    monkeypatch.setenv("KAVKA_CONTEXT", "prod/client")
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    assert f"on prod/client ({secured.sasl_address(prod)})?" in output("acls remove -t orders")


def test_options_override_the_variable_without_its_credentials(dev, stranger, monkeypatch):
    monkeypatch.setenv("KAVKA_CONTEXT", "prod/client")
    configure("console.token=secret")
    assert "in-prod" in output("topics list")
    assert "in-dev" in output(f"topics list -b {dev.bootstrap}")
    output(f"consume in-dev -n 0 --command-property bootstrap.servers={dev.bootstrap}")
    output(f"tasks list --console {stranger.url}", 1)
    assert stranger.seen == {("GET", None)}
    output("users set offline --password-file password --set log.dirs=data")
    assert "offline" not in output("users list")


@pytest.mark.parametrize(
    ("line", "status", "message"),
    [
        ("topics list --context ./password", 1, "must set bootstrap.servers"),
        ("topics list --context password", 1, "write ./password"),
        ("topics list --context=", 2, "name an instance"),
        ("topics list --command-config password", 2, "name no brokers"),
        ("users list --context prod/client --set log.dirs=data", 2, "can't be used"),
        ("copy --context prod/client --from ./a --to ./b", 2, "can't be used"),
        ("tasks list", 1, "Add console.url"),
        ("overrides list", 2, "--config or --set"),
        ("topics describe nothing", 1, "run: kavka --context prod/client topics --describe"),
    ],
)
def test_a_context_has_no_local_fallback(monkeypatch, line, status, message):
    monkeypatch.setenv("KAVKA_CONTEXT", "prod/client")
    configure("console.url=")
    assert message in output(line, status)


def test_advice_repeats_the_options_that_override_the_variable(dev, monkeypatch):
    line = f"topics describe nothing -b {dev.bootstrap}"
    assert "run: kavka topics --describe" in output(line, 1)
    monkeypatch.setenv("KAVKA_CONTEXT", "prod/client")
    assert "in-dev" in output(output(line, 1).partition("run: kavka")[2])


def test_a_tasks_warning_repeats_the_context(monkeypatch):
    task = SimpleNamespace(parameters={"purpose": "", "warning": "Use kavka listeners"}, result={})
    monkeypatch.setattr("kavka.cli.rest.console_tasks.wait_for_task", lambda *_: task)
    text = output("capacity threshold 99 --context prod/client")
    assert "Use kavka --context prod/client listeners" in text


def test_a_copy_from_a_context_sends_no_default_login(dev, monkeypatch):
    monkeypatch.setenv("KAVKA_COMMAND_CONFIG", "prod/client")
    assert "in-prod" in output(f"copy --context prod/client --to {dev.bootstrap} --dry-run")


def test_a_context_does_not_borrow_the_images_login(monkeypatch):
    values = read_file("prod/client")
    login = values.pop("sasl.jaas.config")
    monkeypatch.setattr("kavka.config.variables.kafka_env_enabled", lambda _: True)
    monkeypatch.setattr("kavka.config.images.client_login", lambda _: login)
    Path("prod/client").write_text("".join(f"{name}={each}\n" for name, each in values.items()))
    assert "requires sasl.jaas.config" in output("topics list --context prod/client", 1)


def test_a_contexts_password_needs_verified_tls(stranger):
    configure("ssl.truststore.location=", "ssl.endpoint.identification.algorithm=")
    assert "certificate verify failed" in output("tasks list --context prod/client", 1)
    configure(f"console.url={stranger.url}", f"schema.registry.url={stranger.url}")
    output("tasks list --context prod/client", 1)
    output("schemas list --context prod/client", 1)
    assert stranger.seen == {("GET", None)}
    configure("console.token=secret")
    output("tasks list --context prod/client", 1)
    assert ("GET", "Bearer secret") in stranger.seen


# -- warnings -------------------------------------------------------------------------------


def test_a_named_registry_of_another_cluster_is_reported(dev, prod, monkeypatch):
    monkeypatch.setenv("KAVKA_SCHEMA_REGISTRY_URL", url(dev, REGISTRY))
    assert "belongs to another cluster" in output(f"schemas list -b {prod.bootstrap}")
    assert "Warning" not in output(f"schemas list -b {dev.bootstrap}")


@pytest.mark.parametrize(
    ("variable", "setting"), [("KAVKA_CONSOLE", CONSOLE), ("KAVKA_SCHEMA_REGISTRY_URL", REGISTRY)]
)
def test_the_default_broker_is_named(dev, prod, monkeypatch, variable, setting):
    monkeypatch.setenv(variable, url(dev, setting))
    assert "Warning" not in output("topics list")
    monkeypatch.setattr("kavka.client.settings.DEFAULT_SERVERS", prod.bootstrap)
    assert variable in output("topics list")
    assert variable in run("doctor").stderr


def test_the_default_console_and_audit_log_are_named(prod, monkeypatch):
    monkeypatch.setenv("KAVKA_BOOTSTRAP_SERVER", prod.bootstrap)
    assert "ignores KAVKA_BOOTSTRAP_SERVER" in output("tasks list --console")
    assert "ignores KAVKA_BOOTSTRAP_SERVER" in output("audit verify", 1)


def test_users_creates_no_directory_beside_a_running_cluster(closed_address, monkeypatch):
    monkeypatch.setenv("KAVKA_COMMAND_CONFIG", "prod/client")
    assert "--context" in output("users set first --password-file password", 1)
    assert not Path("kavka-data").exists()
    configure(f"bootstrap.servers={closed_address}")
    output("users set first --password-file password")


def test_a_password_for_the_brokers_own_user_is_reported(dev):
    line = "users set instance --password-file password"
    assert "super user" not in output(line)
    assert "super user" in output(f"{line} --set super.users=User:instance")
    assert "super user" not in output(f"{line} -b {dev.bootstrap}")


def test_pages_name_their_cluster(dev):
    browser = Browser(url(dev, CONSOLE))
    name = browser.get("/api/v1/cluster").json["cluster_id"][:8]
    title, _, body = browser.get("/topics").text.partition("</title>")
    assert f"· {name}@" in title and f">{name}@" in body
