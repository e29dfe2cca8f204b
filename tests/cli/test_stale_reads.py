"""Commands that read before they write, on a broker whose ZooKeeper server lags."""

from typing import Any

import pytest

from kavka.broker.embed import EmbeddedBroker
from kavka.client.admin import users
from kavka.client.connection import ClusterClient
from kavka.protocol import keys
from kavka.protocol.messages.k29_describe_acls import DescribeAclsRequest
from kavka.protocol.messages.k50_describe_user_scram_credentials import (
    DescribeUserScramCredentialsRequest,
)
from tests.support.admin import run_admin
from tests.support.broker_process import BrokerProcess
from tests.support.cli import kavka

PASSWORD = "Nests-in-9-chimneys"


class Lag:
    """Repeats the last description of ACLs or users, from ``begin`` until a write syncs."""

    def __init__(self) -> None:
        self.is_lagging = False
        self.description: Any = None

    def begin(self) -> None:
        assert self.description is not None
        self.is_lagging = True


@pytest.fixture
def lag(monkeypatch: pytest.MonkeyPatch) -> Lag:
    lag, send = Lag(), ClusterClient.send

    async def send_with_lag(cluster: Any, request: Any, *arguments: Any, **options: Any) -> Any:
        if request.API_KEY in keys.ADMIN_WRITES:
            lag.is_lagging = False
        if not isinstance(request, DescribeAclsRequest | DescribeUserScramCredentialsRequest):
            return await send(cluster, request, *arguments, **options)
        if not lag.is_lagging:
            lag.description = await send(cluster, request, *arguments, **options)
        return lag.description

    monkeypatch.setattr(ClusterClient, "send", send_with_lag)
    return lag


def test_an_acl_that_only_seems_to_exist_is_added(
    broker: BrokerProcess, topic: str, lag: Lag
) -> None:
    denial = f"--deny-principal User:eve --operation Read -t {topic}"
    kavka(broker, f"acls add {denial}").check_returncode()
    assert "User:eve" in kavka(broker, f"acls list -t {topic}").stdout
    kavka(broker, f"acls remove --force {denial}").check_returncode()
    lag.begin()
    assert "already exists" in kavka(broker, f"acls add {denial}").stdout
    lag.is_lagging = False
    assert "User:eve" in kavka(broker, f"acls list -t {topic}").stdout


@pytest.mark.parametrize("by", ["command", "library"])  # the console uses the library
def test_a_deleted_user_keeps_no_credential_that_the_read_has_missed(
    broker: BrokerProcess, topic: str, lag: Lag, by: str
) -> None:
    async def add_credentials(cluster: ClusterClient) -> None:
        await users.set_password(cluster, topic, PASSWORD, mechanisms=["SCRAM-SHA-256"])
        await users.describe_users(cluster, [topic])
        await users.set_password(cluster, topic, PASSWORD, mechanisms=["SCRAM-SHA-512"])

    run_admin(broker, add_credentials)
    lag.begin()
    if by == "command":
        kavka(broker, f"users delete {topic}").check_returncode()
    else:
        run_admin(broker, lambda cluster: users.delete_user(cluster, topic))
    assert run_admin(broker, lambda cluster: users.describe_users(cluster, [topic])) == {}


def test_adding_an_existing_acl_needs_no_permission_to_create_it() -> None:
    settings = {
        "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
        "allow.everyone.if.no.acl.found": "true",
    }
    add = "acls add --allow-principal User:ANONYMOUS --cluster --operation"
    with EmbeddedBroker(settings) as own:
        kavka(own, f"{add} Describe").check_returncode()  # from now on, nothing else is allowed
        assert kavka(own, f"{add} Alter").returncode != 0
        repeated = kavka(own, f"{add} Describe")
    assert (repeated.returncode, "already exists" in repeated.stdout) == (0, True)
