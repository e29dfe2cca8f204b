"""Kavka's own client renews its SASL sessions at a real broker."""

import asyncio
import base64
import json
import signal
import time
from contextlib import ExitStack, closing, suppress
from types import SimpleNamespace

import pytest

from kavka.client.settings import connector, open_cluster, parse_settings
from kavka.config.limits import IN_FLIGHT_REQUESTS_MAX
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k01_fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
)
from kavka.protocol.messages.k03_metadata import MetadataRequest, MetadataResponse
from kavka.protocol.messages.k38_create_delegation_token import (
    CreateDelegationTokenRequest,
    CreateDelegationTokenResponse,
)
from kavka.wire_client import BrokerAddress, BrokerUnavailable, RequestTimedOut
from tests.clients.sasl.conftest import PLAIN_MODULE, UNSECURED, set_password
from tests.support.broker_process import free_port, running_broker
from tests.support.cli import kavka
from tests.support.kafka_node import KafkaNode
from tests.support.kafka_process import running_kafka
from tests.support.secured import sasl_address
from tests.support.zookeeper import needs_zookeeper, running_zookeeper

LIFETIME = 3.0
SCRAM_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"
LISTED_BOB = {
    "listener.name.sasl_plaintext.plain.sasl.jaas.config": f'{PLAIN_MODULE} required user_bob="pw";'
}


def short_sessions():
    listeners = f"PLAINTEXT://127.0.0.1:{free_port()},SASL_PLAINTEXT://127.0.0.1:{free_port()}"
    handler = "listener.name.sasl_plaintext.oauthbearer.sasl.server.callback.handler.class"
    return {
        "listeners": listeners,
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
        handler: UNSECURED,
        "connections.max.reauth.ms": str(round(LIFETIME * 1000)),
        "delegation.token.master.key": "master",
    }


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with running_broker(tmp_path_factory.mktemp("renewal") / "data", short_sessions()) as running:
        set_password(running, "bob", "pw")
        yield running


def login(user="bob", mechanism="PLAIN"):
    module = PLAIN_MODULE if mechanism == "PLAIN" else SCRAM_MODULE
    jaas = f'{module} required username="{user}" password="pw";'
    return {"sasl.mechanism": mechanism, "sasl.jaas.config": jaas}


def settings_for(broker, values):
    return parse_settings({"security.protocol": "SASL_PLAINTEXT", **values}, sasl_address(broker))


async def connect(broker, values):
    settings = settings_for(broker, values)
    return closing(await connector(settings)(BrokerAddress(1, *settings.servers[0])))


def ask(client, timeout=None):
    return client.send(MetadataRequest(topics=[]), MetadataResponse, 1, timeout)


def wait_for_records(client, topic, seconds):
    partition = FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1000)
    topics = [FetchTopic(topic=topic, partitions=[partition])]
    request = FetchRequest(max_wait_ms=round(seconds * 1000), min_bytes=1, topics=topics)
    return client.send(request, FetchResponse, 4)


async def keep_busy(broker, values, seconds):
    """Pipeline requests on one connection, and check that each gets one response, in order."""
    sent, answered = [], []
    with await connect(broker, values) as client:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            for _ in range(5):
                sent.append(ask(client))
                sent[-1].add_done_callback(answered.append)
            await asyncio.sleep(0.05)
        await asyncio.gather(*sent)
    assert answered == sent


async def delegation_token(broker):
    async with open_cluster(settings_for(broker, login())) as cluster:
        request = CreateDelegationTokenRequest(max_lifetime_ms=-1)
        token = await cluster.send(request, CreateDelegationTokenResponse)
    secret = base64.b64encode(token.hmac).decode()
    options = f'username="{token.token_id}" password="{secret}" tokenauth="true"'
    return {
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.jaas.config": f"{SCRAM_MODULE} required {options};",
    }


def write_bearer_token(path, seconds):
    now = time.time()
    parts = {"alg": "none"}, {"sub": "bob", "iat": int(now), "exp": int(now + seconds)}
    encoded = [base64.urlsafe_b64encode(json.dumps(each).encode()).rstrip(b"=") for each in parts]
    path.write_bytes(b".".join([*encoded, b""]))
    return {"sasl.mechanism": "OAUTHBEARER", "sasl.oauthbearer.token.endpoint.url": path.as_uri()}


def test_busy_connections_outlast_their_sessions_with_every_mechanism(broker, tmp_path):
    async def run():
        logins = [login(mechanism=each) for each in ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")]
        logins += [await delegation_token(broker), write_bearer_token(tmp_path / "token", 600)]
        await asyncio.gather(*(keep_busy(broker, each, 2.2 * LIFETIME) for each in logins))

    asyncio.run(run())


def test_an_idle_connection_is_usable_after_its_session_has_expired(broker, tmp_path):
    """The renewal also reads the token file again, and has room beside a full queue."""

    async def run():
        with await connect(broker, write_bearer_token(tmp_path / "token", LIFETIME + 1)) as client:
            await asyncio.sleep(LIFETIME + 1)
            write_bearer_token(tmp_path / "token", 600)
            requests = [ask(client) for _ in range(IN_FLIGHT_REQUESTS_MAX)]
            with pytest.raises(BrokerUnavailable, match="too many requests"):
                await ask(client)
            await asyncio.gather(*requests)

    asyncio.run(run())


def test_a_request_may_wait_longer_than_a_session_lasts(broker):
    assert kavka(broker, "topics create", "quiet").returncode == 0

    async def run():
        with await connect(broker, login()) as client:
            waiting = wait_for_records(client, "quiet", 1.5 * LIFETIME)
            await asyncio.sleep(0.6 * LIFETIME)
            await ask(client, timeout=0.6 * LIFETIME)  # the time in the queue does not count
            assert waiting.result().responses
            await ask(client)

    asyncio.run(run())


def test_a_changed_password_fails_only_the_requests_that_were_not_sent(broker):
    set_password(broker, "changed", "pw")
    assert kavka(broker, "topics create", "calm").returncode == 0

    async def run():
        with await connect(broker, login("changed")) as client:
            waiting = wait_for_records(client, "calm", 1.5 * LIFETIME)
            await asyncio.to_thread(set_password, broker, "changed", "another")
            await asyncio.sleep(0.6 * LIFETIME)
            with pytest.raises(KafkaError, match="Cannot authenticate 'changed'") as failure:
                await ask(client)
            assert failure.value.code is ErrorCode.SASL_AUTHENTICATION_FAILED
            assert waiting.result().responses
            assert client.closed

    asyncio.run(run())


def test_a_renewal_at_a_silent_broker_ends_with_the_timeout_of_the_request(broker):
    async def run():
        with await connect(broker, login()) as client:
            await asyncio.sleep(0.6 * LIFETIME)
            broker.process.send_signal(signal.SIGSTOP)
            with pytest.raises(RequestTimedOut, match="re-authentication timed out"):
                await ask(client, timeout=0.2)

    try:
        asyncio.run(run())
    finally:
        broker.process.send_signal(signal.SIGCONT)


def test_a_renewal_waits_as_long_as_the_first_request_would(broker):
    """Neither the connection's timeout nor that of a later request cuts the wait short."""

    async def run():
        with await connect(broker, login()) as client:
            await asyncio.sleep(0.6 * LIFETIME)
            # Shortened only now, so that the first login cannot time out on a busy machine.
            client._timeout = 0.2
            broker.process.send_signal(signal.SIGSTOP)
            requests = asyncio.gather(ask(client, timeout=60), ask(client, timeout=0.2))
            await asyncio.sleep(1)
            broker.process.send_signal(signal.SIGCONT)
            await requests

    try:
        asyncio.run(run())
    finally:
        broker.process.send_signal(signal.SIGCONT)


def test_a_throttled_producer_outlasts_its_session(broker, tmp_path):
    """The broker reads the second record only after the first session has expired."""
    set_password(broker, "slow", "pw")
    quota = "--entity-type", "users", "--entity-name", "slow"
    done = kavka(broker, "configs", "--alter", *quota, "--add-config", "producer_byte_rate=1000")
    assert done.returncode == 0, done.stderr
    assert kavka(broker, "topics create", "throttled", "--partitions", "1").returncode == 0
    values = {"security.protocol": "SASL_PLAINTEXT", **login("slow")}
    path = tmp_path / "client.properties"
    path.write_text("".join(f"{name}={value}\n" for name, value in values.items()))
    options = "--command-config", str(path), "--sync", "--request-required-acks", "1"
    at_sasl = SimpleNamespace(bootstrap=sasl_address(broker))
    done = kavka(at_sasl, "produce", "throttled", *options, stdin="x" * 15_000 + "\nlast\n")
    assert done.returncode == 0, done.stderr
    read = kavka(broker, "consume", "throttled", "--from-beginning", "--max-messages", "2")
    assert read.stdout.split() == ["x" * 15_000, "last"]


@pytest.mark.parametrize(
    "more", [{"compatibility": "1.1.0"}, {"connections.max.reauth.ms": "1500"}], ids=str
)
def test_renewals_at_an_old_compatibility_level_or_near_the_rate_limit(tmp_path, more):
    with running_broker(tmp_path / "data", short_sessions() | LISTED_BOB | more) as running:
        asyncio.run(keep_busy(running, login(), 1.2 * LIFETIME))


@pytest.mark.long
@pytest.mark.java
@needs_zookeeper
@pytest.mark.parametrize("release", ["1.1", "2.3", "4.3"])
def test_logins_and_renewals_at_kafka(tmp_path, release):
    """Kafka 1.1 knows neither the lifetime nor the request version that reports it."""
    sasl = f",SASL_PLAINTEXT://127.0.0.1:{free_port()}"
    own = LISTED_BOB | {"sasl.enabled.mechanisms": "PLAIN", "connections.max.reauth.ms": "3000"}
    with ExitStack() as stack:
        if release == "4.3":
            protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT"
            kafka = KafkaNode(tmp_path, own | {"listener.security.protocol.map": protocols})
            kafka.settings["listeners"] += sasl
            kafka.settings["advertised.listeners"] += sasl
            stack.callback(kafka.kill)
            kafka.launch()
        else:
            (tmp_path / "zookeeper").mkdir()
            zookeeper = stack.enter_context(running_zookeeper(tmp_path / "zookeeper"))
            own["zookeeper.connect"] = zookeeper.chroot()
            own["listeners"] = f"PLAINTEXT://127.0.0.1:{free_port()}{sasl}"
            kafka = stack.enter_context(running_kafka(release, tmp_path, own))

        async def responds():
            with suppress(BrokerUnavailable), await connect(kafka, login()) as client:
                return (await ask(client)).brokers

        async def run():
            with await connect(kafka, login()) as idle:
                await keep_busy(kafka, login(), 2.2 * LIFETIME)
                assert (await ask(idle)).brokers

        kafka.wait_for("Kafka to respond", lambda: asyncio.run(responds()))
        asyncio.run(run())
