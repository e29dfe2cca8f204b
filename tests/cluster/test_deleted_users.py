"""With default settings, a deleted user loses its connections at every broker, and nobody else."""

import asyncio
import ssl
from base64 import b64encode
from contextlib import ExitStack, closing, suppress

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import ScramMechanism, UserScramCredentialDeletion
from kazoo.client import KazooClient

from kavka.client.settings import connector, parse_settings
from kavka.protocol.errors import KafkaError as Rejected
from kavka.protocol.messages.k01_fetch import FetchResponse
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.protocol.messages.k38_create_delegation_token import (
    CreateDelegationTokenRequest,
    CreateDelegationTokenResponse,
)
from kavka.wire_client import BrokerAddress, BrokerUnavailable
from tests.clients.sasl.conftest import OAUTH_MODULE, PLAIN_MODULE, UNSECURED, set_password
from tests.cluster.java_tools import OLD_CONFIGS, old_tool
from tests.cluster.kafka_cluster import LASTING_SESSIONS, Cluster
from tests.support.broker_process import free_port, until
from tests.support.browser import Browser
from tests.support.cli import kavka, run
from tests.support.tls_broker import values
from tests.support.wire import fetch_request
from tests.support.zookeeper import needs_zookeeper, running_zookeeper

pytestmark = [pytest.mark.long, pytest.mark.cluster, needs_zookeeper]

PASSWORD = "Nests-in-9-chimneys"
SHA_256, SHA_512 = "SCRAM-SHA-256", "SCRAM-SHA-512"
SCRAM_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"
PROTOCOLS = {
    "BROKERS": "SASL_PLAINTEXT",
    "SASL": "SASL_PLAINTEXT",
    "SSL": "SSL",
    "PLAINTEXT": "PLAINTEXT",
}


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    """Run three brokers that log in to each other as the stored user ``broker``."""
    directory = tmp_path_factory.mktemp("deleted")
    certs, secret = directory / "certs", directory / "password"
    assert run("certs", "generate", "--dir", str(certs), "--client-name", "twin").returncode == 0
    settings = {
        **LASTING_SESSIONS,
        **values(certs / "server.tls.properties"),
        "listener.security.protocol.map": ",".join(f"{n}:{p}" for n, p in PROTOCOLS.items()),
        "inter.broker.listener.name": "BROKERS",
        "sasl.mechanism.inter.broker.protocol": SHA_256,
        "listener.name.brokers.scram-sha-256.sasl.jaas.config": (
            f'{SCRAM_MODULE} required username="broker" password="{PASSWORD}";'
        ),
        "listener.name.sasl.sasl.enabled.mechanisms": f"PLAIN,{SHA_256},{SHA_512},OAUTHBEARER",
        "listener.name.sasl.plain.sasl.jaas.config": f'{PLAIN_MODULE} required user_twin="listed";',
        "listener.name.sasl.oauthbearer.sasl.server.callback.handler.class": UNSECURED,
        "ssl.client.auth": "required",
        "ssl.principal.mapping.rules": "RULE:^CN=([^,]*).*$/$1/",
        "listener.name.management.ssl.client.auth": "none",
        "delegation.token.master.key": "master",
    }
    with running_zookeeper(tmp_path_factory.mktemp("zookeeper")) as zookeeper:
        cluster = Cluster(zookeeper, directory, 0, settings)
        secret.write_text(PASSWORD)
        in_zookeeper(cluster, "set", "broker", "--password-file", str(secret))
        for broker_id in (1, 2, 3):
            listeners = ",".join(f"{name}://127.0.0.1:{free_port()}" for name in PROTOCOLS)
            console = "127.0.0.1:0" if broker_id == 1 else ""
            cluster.add(broker_id, {"listeners": listeners, "management.listener": console})
        try:
            cluster.start().create("salaries", replica_assignment=[[1, 2, 3], [2, 3, 1], [3, 1, 2]])
            yield cluster
        finally:
            cluster.stop()


def in_zookeeper(cluster, *arguments):
    done = run("users", *arguments, "--set", f"zookeeper.connect={cluster.connect}")
    assert done.returncode == 0, done.stderr


def port_of(member, listener):
    entries = dict(each.split("://") for each in member.settings["listeners"].split(","))
    return int(entries[listener].rpartition(":")[2])


def sasl(mechanism, module, options):
    return {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": mechanism,
        "sasl.jaas.config": f"{module} required {options};",
    }


def login(user, mechanism=SHA_512, password=PASSWORD):
    module = PLAIN_MODULE if mechanism == "PLAIN" else SCRAM_MODULE
    return sasl(mechanism, module, f'username="{user}" password="{password}"')


class Sessions(ExitStack):
    """Connections that, unlike a client library's, are never opened again."""

    def __init__(self, cluster):
        super().__init__()
        self._cluster = cluster

    async def open(self, settings, listener="SASL"):
        """Return a connection to each broker, as soon as that accepts the login."""
        connect = connector(parse_settings(settings, self._cluster.bootstrap))
        connections = []
        async with asyncio.timeout(120):
            for member in self._cluster.running:
                address, connection = BrokerAddress(0, "127.0.0.1", port_of(member, listener)), None
                while connection is None:
                    with suppress(Rejected):
                        connection = await connect(address)
                connections.append(self.enter_context(closing(connection)))
        return connections

    async def assert_unaffected(self, connections):
        """Assert that the brokers still serve these after they have acted on a later deletion."""
        set_password(self._cluster[1], "marker", PASSWORD)
        marker = await self.open(login("marker"))
        in_broker(self._cluster, "users delete", "marker")
        await all_closed(marker)
        for each in connections:
            assert (await each.send(MetadataRequest(topics=[]), MetadataResponse, 1)).brokers


def with_sessions(cluster, scenario):
    async def main():
        with Sessions(cluster) as sessions:
            await scenario(sessions)

    asyncio.run(main())


async def all_closed(connections):
    await until(lambda: all(each.closed for each in connections))


def in_broker(cluster, command, *arguments):
    done = kavka(cluster[2], command, *arguments, stdin="")
    assert done.returncode == 0, done.stderr


def entity(user):
    return "--entity-type", "users", "--entity-name", user


def by_users_command(cluster, user):
    in_broker(cluster, "users delete", user)


def by_users_command_in_zookeeper(cluster, user):
    in_zookeeper(cluster, "delete", user)


def by_configs_command(cluster, user):
    in_broker(
        cluster, "configs", "--alter", *entity(user), "--delete-config", f"{SHA_256},{SHA_512}"
    )


def by_admin_client(cluster, user):
    admin = cluster.admin()
    for mechanism in (ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512):
        deletion = UserScramCredentialDeletion(user, mechanism)
        admin.alter_user_scram_credentials([deletion])[user].result(60)


def by_console(cluster, user):
    trust = ssl.create_default_context(cafile=cluster.directory / "certs" / "ca.crt")
    browser = Browser(cluster[1].console, trust)
    browser.send("POST", "/api/v1/session", {"name": user, "password": PASSWORD})
    assert browser.request("DELETE", f"/api/v1/users/{user}").status == 204


def by_old_kafka_tool(cluster, user):
    tool = (OLD_CONFIGS, "--zookeeper", cluster.connect, "--alter", *entity(user))
    old_tool(*tool, "--delete-config", f"{SHA_256},{SHA_512}")


@pytest.mark.parametrize(
    "delete",
    [
        by_users_command,
        by_users_command_in_zookeeper,
        by_configs_command,
        by_admin_client,
        by_console,
        pytest.param(by_old_kafka_tool, marks=pytest.mark.java),
    ],
)
def test_a_deletion_ends_waiting_fetches_at_every_broker(secured, delete):
    user = delete.__name__
    set_password(secured[1], user, PASSWORD)

    async def scenario(sessions):
        fetches = []
        for mechanism in ("PLAIN", SHA_256, SHA_512):
            for partition, each in enumerate(await sessions.open(login(user, mechanism))):
                request = fetch_request("salaries", 0, partition, 600_000, min_bytes=10**6)
                fetches.append(each.send(request, FetchResponse, 11, timeout=600))
        await asyncio.to_thread(delete, secured, user)
        for outcome in await asyncio.gather(*fetches, return_exceptions=True):
            assert isinstance(outcome, BrokerUnavailable)
            assert "closed by the broker" in str(outcome)

    with_sessions(secured, scenario)


def write(cluster, topic, value):
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all"})
    failures = []
    producer.produce(topic, value, partition=0, on_delivery=lambda error, _: failures.append(error))
    producer.flush(60)
    assert failures == [None]


def test_a_changed_password_and_a_deleted_mechanism_close_nothing(secured):
    set_password(secured[1], "carol", PASSWORD)

    async def scenario(sessions):
        earlier = await sessions.open(login("carol")) + await sessions.open(login("carol", "PLAIN"))
        set_password(secured[1], "carol", "changed")
        later = await sessions.open(login("carol", SHA_512, "changed"))
        in_broker(secured, "users delete", "carol", "--mechanism", SHA_512)
        await sessions.assert_unaffected(earlier + later)
        by_users_command(secured, "carol")
        await all_closed(earlier + later)
        set_password(secured[1], "carol", PASSWORD)
        await sessions.assert_unaffected(await sessions.open(login("carol")))

    with_sessions(secured, scenario)


def test_other_logins_of_the_same_name_stay_open(secured):
    set_password(secured[1], "twin", PASSWORD)
    certs = secured.directory / "certs"
    by_certificate = {
        "security.protocol": "SSL",
        "ssl.truststore.location": str(certs / "ca.crt"),
        "ssl.truststore.type": "PEM",
        **values(certs / "client.keystore.properties"),
    }

    async def scenario(sessions):
        by_password = await sessions.open(login("twin"))
        request = CreateDelegationTokenRequest(max_lifetime_ms=-1)
        token = await by_password[0].send(request, CreateDelegationTokenResponse, 1)
        options = f'username="{token.token_id}" password="{b64encode(token.hmac).decode()}"'
        others = [
            *await sessions.open(sasl(SHA_256, SCRAM_MODULE, f'{options} tokenauth="true"')),
            *await sessions.open(login("twin", "PLAIN", "listed")),
            *await sessions.open(
                sasl("OAUTHBEARER", OAUTH_MODULE, 'unsecuredLoginStringClaim_sub="twin"')
            ),
            *await sessions.open(by_certificate, "SSL"),
        ]
        by_users_command(secured, "twin")
        await all_closed(by_password)
        await sessions.assert_unaffected(others)

    with_sessions(secured, scenario)


def test_replication_outlasts_the_deletion_of_the_brokers_user(secured):
    write(secured, "salaries", b"before")

    async def scenario(sessions):
        as_broker = await sessions.open(login("broker", SHA_256), "BROKERS")
        as_client = await sessions.open(login("broker"))
        await asyncio.to_thread(in_zookeeper, secured, "delete", "broker")
        await all_closed(as_client)
        for each in as_broker:
            assert (await each.send(MetadataRequest(topics=[]), MetadataResponse, 1)).brokers

    try:
        with_sessions(secured, scenario)
        closures = [each for each in secured.logs().splitlines() if "changed or deleted" in each]
        assert not any("listener=BROKERS" in each for each in closures)
        write(secured, "salaries", b"after")
        secured.wait_for_isr("salaries", 3)
    finally:
        password_file = str(secured.directory / "password")
        in_zookeeper(secured, "set", "broker", "--password-file", password_file)


def delete_notifications(cluster):
    client = KazooClient(cluster.connect)
    client.start(60)
    for name in client.get_children("/config/changes"):
        client.delete(f"/config/changes/{name}")
    client.stop()
    client.close()


def test_an_outage_and_a_reload_close_only_the_deleted_users_connections(secured):
    for user in ("dave", "erin"):
        set_password(secured[1], user, PASSWORD)

    async def scenario(sessions):
        dave, erin = await sessions.open(login("dave")), await sessions.open(login("erin"))
        secured.zookeeper.stop()
        await sessions.open(login("dave"))
        secured.zookeeper.start()
        secured[3].pause()
        try:
            await asyncio.to_thread(in_zookeeper, secured, "delete", "erin")
            await all_closed(erin[:2])
            delete_notifications(secured)
        finally:
            secured[3].resume()
        await all_closed(erin)
        assert "will reload" in secured[3].log()
        await sessions.assert_unaffected(dave)

    with_sessions(secured, scenario)
