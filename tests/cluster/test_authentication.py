"""Inter-broker SASL authentication, and SCRAM users that all brokers share."""

import asyncio
import ssl
import time
from base64 import b64encode
from collections.abc import Iterator
from contextlib import AsyncExitStack, closing, suppress
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)

from kavka.cli.main import execute
from kavka.client.settings import connector, parse_settings
from kavka.config import properties
from kavka.protocol.errors import KafkaError as Rejected
from kavka.protocol.messages.k38_create_delegation_token import (
    CreateDelegationTokenRequest,
    CreateDelegationTokenResponse,
)
from kavka.protocol.messages.k40_expire_delegation_token import (
    ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse,
)
from kavka.wire_client import BrokerAddress, BrokerClient
from tests.clients.sasl.conftest import set_password
from tests.cluster.java_tools import OLD_CONFIGS, old_tool
from tests.cluster.kafka_cluster import Cluster, Member
from tests.support.broker_process import free_port, until, wait_for
from tests.support.browser import Browser
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, needs_zookeeper]

PASSWORD = "brok3rs-Of-this"
MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"
SCRAM = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-256"}
LISTENERS = ("BROKERS", "SASL", "PLAINTEXT")


def addresses() -> dict[str, str]:
    ports: set[int] = set()
    while len(ports) < len(LISTENERS):
        ports.add(free_port())
    pairs = zip(LISTENERS, ports, strict=True)
    return {"listeners": ",".join(f"{name}://127.0.0.1:{port}" for name, port in pairs)}


def sasl_port(member: Member) -> str:
    (entry,) = (e for e in member.settings["listeners"].split(",") if e.startswith("SASL:"))
    return entry.rpartition(":")[2]


@pytest.fixture(scope="module")
def secured(zookeeper: ZooKeeper, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Run three brokers that connect to each other only with SCRAM over TLS."""
    directory = tmp_path_factory.mktemp("logins")
    certs = directory / "certs"
    assert execute(["certs", "generate", "--dir", str(certs)]) == 0
    stores = properties.parse((certs / "server.tls.properties").read_text())
    cluster = Cluster(
        zookeeper,
        directory,
        0,
        {
            "listener.security.protocol.map": (
                "BROKERS:SASL_SSL,SASL:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT"
            ),
            "inter.broker.listener.name": "BROKERS",
            "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-256",
            "listener.name.brokers.scram-sha-256.sasl.jaas.config": (
                f'{MODULE} required username="broker" password="{PASSWORD}";'
            ),
            "delegation.token.master.key": "master",
            "sasl.sessions.end.with.password": "true",
            "management.listener": "127.0.0.1:0",
            "super.users": "User:broker;User:ANONYMOUS",
            "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
            "allow.everyone.if.no.acl.found": "true",
            **{entry.name: entry.value for entry in stores},
        },
    )
    first_user(directory, cluster.connect)
    for broker_id in (1, 2, 3):
        cluster.add(broker_id, addresses())
    try:
        yield cluster.start()
    except BaseException:
        print(cluster.logs())
        raise
    finally:
        cluster.stop()


def first_user(directory: Path, connect: str) -> None:
    """Create the brokers' own user first, because they need it to authenticate."""
    secret = directory / "password"
    secret.write_text(PASSWORD)
    store = ["--set", f"zookeeper.connect={connect}"]
    given = ["--password-file", str(secret), "--any-password"]
    assert execute(["users", "set", "broker", *given, *store]) == 0


def client(member: Member, user: str, password: str, mechanism: str) -> dict[str, Any]:
    return {
        "bootstrap.servers": f"127.0.0.1:{sasl_port(member)}",
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": mechanism,
        "sasl.username": user,
        "sasl.password": password,
        "log_level": 0,
    }


def try_login(
    member: Member, user: str, password: str, mechanism: str = "SCRAM-SHA-512"
) -> str | None:
    """Return ``accepted``, ``rejected``, or None if the attempt timed out."""
    failures: list[KafkaError] = []
    admin = AdminClient({**client(member, user, password, mechanism), "error_cb": failures.append})
    try:
        admin.list_topics(timeout=2)
    except KafkaException:
        admin.poll(0.2)
        codes = {failure.code() for failure in failures}
        return "rejected" if KafkaError._AUTHENTICATION in codes else None
    return "accepted"


def test_replication_works_with_inter_broker_authentication(secured: Cluster) -> None:
    secured.create("replicated", partitions=3, replicas=3)
    producer = Producer({"bootstrap.servers": secured.bootstrap, "enable.idempotence": True})
    for number in range(300):
        producer.produce("replicated", f"{number}".encode(), partition=number % 3)
    assert producer.flush(20) == 0
    secured.wait_for_isr("replicated", 3)
    consumer = Consumer({"bootstrap.servers": secured.bootstrap, "group.id": "g"})
    consumer.assign([TopicPartition("replicated", index, 0) for index in range(3)])
    seen: list[int] = []

    def read() -> bool:
        seen.extend(int(m.value()) for m in consumer.consume(100, 0.2) if m.error() is None)
        return len(seen) >= 300

    wait_for("300 records", read)
    consumer.close()
    assert sorted(seen) == list(range(300))


def test_a_console_session_works_across_all_brokers(secured: Cluster) -> None:
    context = ssl.create_default_context(cafile=str(secured.directory / "certs" / "ca.crt"))
    first, second = (Browser(secured[number].console, context) for number in (1, 2))
    given = {"name": "broker", "password": PASSWORD}
    assert first.send("POST", "/api/v1/session", given).status == 204

    def shows_all_brokers() -> bool:
        time.sleep(0.3)  # the page is costly
        return first.get("/").text.count('<meter class="bar"') == 3

    # The page does not wait for a broker whose TLS and SCRAM handshakes are slow.
    wait_for("the disk usage of three brokers", shows_all_brokers, 60)
    second.cookies = first.cookies  # a session from one console is valid on all
    assert second.get("/api/v1/me").json["name"] == "broker"


def test_scram_user_changes_reach_all_brokers(secured: Cluster) -> None:
    change = UserScramCredentialUpsertion(
        "carol", ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096), b"first"
    )
    admin = secured.admin()
    admin.alter_user_scram_credentials([change])["carol"].result(20)
    for member in secured.running:
        for mechanism in ("SCRAM-SHA-512", "PLAIN"):
            wait_for(
                f"carol at {member.broker_id}",
                lambda m=member, by=mechanism: try_login(m, "carol", "first", by) == "accepted",
            )
    deletion = UserScramCredentialDeletion("carol", ScramMechanism.SCRAM_SHA_512)
    admin.alter_user_scram_credentials([deletion])["carol"].result(20)
    for member in secured.running:
        wait_for(
            f"no carol at {member.broker_id}",
            lambda m=member: try_login(m, "carol", "first") == "rejected",
        )


def test_a_removed_credential_ends_its_sessions_at_all_brokers(secured: Cluster) -> None:
    set_password(secured[1], "dave", "first")
    for member in secured.running:
        wait_for("dave", lambda m=member: try_login(m, "dave", "first") == "accepted")

    async def run() -> None:
        async with AsyncExitStack() as stack:

            async def connect_to_all(options: str) -> list[BrokerClient]:
                login = {"sasl.jaas.config": f"{MODULE} required {options};"}
                connect = connector(parse_settings({**SCRAM, **login}, secured.bootstrap))
                ports = [int(sasl_port(member)) for member in secured.running]
                found = [await connect(BrokerAddress(0, "127.0.0.1", port)) for port in ports]
                return [stack.enter_context(closing(each)) for each in found]

            by_password = await connect_to_all('username="dave" password="first"')
            request = CreateDelegationTokenRequest(max_lifetime_ms=-1)
            token = await by_password[0].send(request, CreateDelegationTokenResponse, 1)
            options = f'username="{token.token_id}" password="{b64encode(token.hmac).decode()}"'
            by_token: list[BrokerClient] = []
            async with asyncio.timeout(60):
                while not by_token:
                    with suppress(Rejected):  # until every broker knows the token
                        by_token = await connect_to_all(f'{options} tokenauth="true"')

            await asyncio.to_thread(set_password, secured[1], "dave", "another")
            await until(lambda: all(each.closed for each in by_password))
            assert not any(each.closed for each in by_token)

            renewed = await connect_to_all('username="dave" password="another"')
            expiry = ExpireDelegationTokenRequest(hmac=token.hmac, expiry_time_period_ms=-1)
            assert not (await renewed[0].send(expiry, ExpireDelegationTokenResponse, 1)).error_code
            await until(lambda: all(each.closed for each in by_token))
            assert not any(each.closed for each in renewed)

    asyncio.run(run())


@pytest.mark.java
def test_users_that_old_tools_write_to_zookeeper_can_authenticate(secured: Cluster) -> None:
    """Before KIP-554, kafka-configs derived the keys itself and wrote a change notification."""
    entity = ("--entity-type", "users", "--entity-name", "old, user")
    tool = (OLD_CONFIGS, "--zookeeper", secured.connect, "--alter", *entity)
    old_tool(*tool, "--add-config", "SCRAM-SHA-256=[iterations=8192,password=pw]")
    for member in secured.running:
        wait_for(
            f"the user at {member.broker_id}",
            lambda m=member: try_login(m, "old, user", "pw", "SCRAM-SHA-256") == "accepted",
        )
    old_tool(*tool, "--delete-config", "SCRAM-SHA-256")
    for member in secured.running:
        wait_for(
            f"no user at {member.broker_id}",
            lambda m=member: try_login(m, "old, user", "pw", "SCRAM-SHA-256") == "rejected",
        )


def test_a_broker_with_a_wrong_password_is_rejected(secured: Cluster, tmp_path: Path) -> None:
    wrong = secured.add(
        4,
        {
            **addresses(),
            "listener.name.brokers.scram-sha-256.sasl.jaas.config": (
                f'{MODULE} required username="broker" password="guessed";'
            ),
        },
    )
    denied = secured.logs().count("Login denied")  # by earlier tests
    wrong.launch()
    wait_for("the denied login", lambda: secured.logs().count("Login denied") > denied)
    del secured.members[4]
    wrong.kill()
    assert PASSWORD not in secured.logs() and "guessed" not in secured.logs()
