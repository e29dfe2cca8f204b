"""A broker's confirmations also hold if its ZooKeeper server lags behind the ensemble."""

import re
from collections.abc import Callable
from importlib import import_module
from inspect import iscoroutinefunction
from typing import Any, NamedTuple

import pytest

from kavka.broker.handlers import (
    k38_create_delegation_token,
    k39_renew_delegation_token,
    k40_expire_delegation_token,
)
from kavka.broker.requests.apis import HANDLERS, PRIVATE_HANDLERS
from kavka.broker.security.acl.model import Operation, PatternType
from kavka.protocol import keys
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages import k29_describe_acls as k29
from kavka.protocol.messages import k46_list_partition_reassignments as k46
from kavka.replication import znodes
from kavka.replication.store.base import Check, Delete
from kavka.wire_client import BrokerUnavailable
from tests.simulator import admin_writes as w
from tests.simulator import node
from tests.simulator.admin_writes import BROKER, GROUP, HOUR_MS, NAME, TOPIC
from tests.simulator.interruptions.site import Site
from tests.simulator.lagging_store import LaggingStore
from tests.simulator.steps import epoch_of, pass_time, start, take_down

pytestmark = pytest.mark.simulator

READ, WRITE, ANY = Operation.READ, Operation.WRITE, Operation.ANY
SESSION_TIMEOUT = "consumer.session.timeout.ms"
RETENTION = "retention.ms"
ALL_HANDLERS = HANDLERS | PRIVATE_HANDLERS


class Administered(Site):
    """Four brokers with ACLs and delegation tokens, whose ZooKeeper servers can lag."""

    def __init__(self):
        super().__init__(1, "ABCD", {"delegation.token.master.key": "secret"})
        self.hmac = b""  # of the latest token

    def broker(self, name):
        return self.node(name).process.broker

    def store(self, name):
        return self.node(name).process.store

    async def errors_of(self, write, through, link=None):
        """Send a request once, and return its errors. A closed connection counts as one."""
        request = write(self)
        _, response_class = keys.message_classes(request.API_KEY)
        version = ALL_HANDLERS[request.API_KEY].max_version
        link = link or await self.network.connect(self.ids[through], 10.0)
        try:
            response = await link.send(request, response_class, version, 15.0)
        except BrokerUnavailable:
            return {ErrorCode.NETWORK_EXCEPTION}
        self.hmac = bytes(getattr(response, "hmac", self.hmac))
        codes = re.findall(r"error_code=(-?\d+)", repr(response))
        return {ErrorCode(int(code)) for code in codes} - {ErrorCode.NONE}

    def do(self, *writes):
        for write in writes:
            assert self.run(self.errors_of(write, "B")) == set()

    def send_during_lag(self, write, through, link=None):
        """Send a request, end the broker's lag a second later, and return the errors."""
        sending = self.outside.start(self.errors_of(write, through, link))
        pass_time(self, 1)
        self.store(through).catch_up()
        self.wait(sending.done)
        return sending.result()

    def depose_controller(self):
        self.zookeeper.tree.delete(Delete(znodes.CONTROLLER))
        self.zookeeper.fire_watches()
        self.await_next_controller()

    def await_next_controller(self):
        self.wait(lambda: self.broker("B").metadata.controller_id != self.ids["C"])

    def count_transactions(self, write, through):
        """Return a request's errors, and the numbers of syncs and of other transactions."""
        pass_time(self, 1)
        are_syncs = []
        self.zookeeper.on_transaction = lambda store, operations, deleted: are_syncs.append(
            all(isinstance(each, Check) for each in operations)
        )
        errors = self.run(self.errors_of(write, through))
        return errors, are_syncs.count(True), are_syncs.count(False)


@pytest.fixture(autouse=True)
def followers_and_tokens(monkeypatch):
    monkeypatch.setattr(node, "SimStore", LaggingStore)
    for handler in (
        k38_create_delegation_token,
        k39_renew_delegation_token,
        k40_expire_delegation_token,
    ):
        # The simulator's clients do not authenticate.
        monkeypatch.setattr(handler, "require_authenticated", lambda request: None)


@pytest.fixture
def site(followers_and_tokens):
    return Administered()


# -- two writes through different brokers -------------------------------------------------------


class Case(NamedTuple):
    """Writes ``before`` the lag, those that the lagging broker has ``missed``, and its ``last``."""

    before: list[Callable]
    missed: list[Callable]
    last: Callable
    shown: Callable
    expected: Any
    error: ErrorCode | None = None  # of the last write


CASES = {
    "delete a new ACL": Case([], [w.grant(READ)], w.revoke(READ), w.allowed, []),
    "create a deleted ACL": Case(
        [w.grant(READ)], [w.revoke(READ)], w.grant(READ), w.allowed, [READ]
    ),
    "add to a deleted ACL": Case(
        [w.grant(READ)], [w.revoke(READ)], w.grant(WRITE), w.allowed, [WRITE]
    ),
    "delete new ACLs by wildcard": Case(
        [w.grant(READ)],
        [w.grant(WRITE), w.grant(WRITE, PatternType.PREFIXED)],
        w.revoke(ANY, PatternType.ANY),
        w.allowed,
        [],
    ),
    "delete a group's config": Case(
        [],
        [w.change_config(GROUP, SESSION_TIMEOUT, "50000")],
        w.change_config(GROUP, SESSION_TIMEOUT, None),
        w.overridden("groups"),
        [],
    ),
    "clear a group's configs": Case(
        [],
        [w.change_config(GROUP, SESSION_TIMEOUT, "50000")],
        w.clear_configs(GROUP),
        w.overridden("groups"),
        [],
    ),
    "restore a deleted config": Case(
        [w.change_config(GROUP, SESSION_TIMEOUT, "50000")],
        [w.change_config(GROUP, SESSION_TIMEOUT, None)],
        w.restore_group_config(SESSION_TIMEOUT, "50000"),
        w.overridden("groups"),
        [SESSION_TIMEOUT],
    ),
    "add to a topic's configs": Case(
        [w.create_topic()],
        [w.change_config(TOPIC, RETENTION, "50000")],
        w.change_config(TOPIC, "segment.ms", "50000"),
        w.overridden("topics"),
        [RETENTION, "segment.ms"],
    ),
    "clear a topic's configs": Case(
        [w.create_topic()],
        [w.change_config(TOPIC, RETENTION, "50000")],
        w.clear_configs(TOPIC),
        w.overridden("topics"),
        [],
    ),
    "delete a cluster's config": Case(
        [],
        [w.change_config(BROKER, "log.retention.ms", "50000")],
        w.change_config(BROKER, "log.retention.ms", None),
        w.overridden("brokers", znodes.DEFAULT_ENTITY),
        [],
    ),
    "remove a quota": Case(
        [], [w.change_quota(1e6)], w.change_quota(None), w.overridden("clients"), []
    ),
    "delete a new user": Case([], [w.add_user], w.delete_user, w.overridden("users"), []),
    "create a deleted user": Case(
        [w.add_user], [w.delete_user], w.add_user, w.overridden("users"), ["SCRAM-SHA-256"]
    ),
    "create another token": Case([], [w.create_token], w.create_token, w.token_hours, [24, 24]),
    "revoke a new token": Case([], [w.create_token], w.expire_token(-1), w.token_hours, []),
    "renew a new token": Case([], [w.create_token], w.renew_token(HOUR_MS), w.token_hours, [1]),
    "renew an expired token": Case(
        [w.create_token],
        [w.expire_token(0)],
        w.renew_token(HOUR_MS),
        w.token_hours,
        [],
        ErrorCode.DELEGATION_TOKEN_EXPIRED,
    ),
    "delete a new topic": Case([], [w.create_topic()], w.delete_topic, w.assignment, []),
    "create a deleted topic": Case(
        [w.create_topic()], [w.delete_topic], w.create_topic("DB"), w.assignment, ["DB"]
    ),
    "add another partition": Case(
        [w.create_topic()], [w.add_partition(2)], w.add_partition(3), w.assignment, ["BD"] * 3
    ),
    "add a partition to a new topic": Case(
        [], [w.create_topic()], w.add_partition(2), w.assignment, ["BD"] * 2
    ),
    "move back": Case([w.create_topic()], [w.move("DB")], w.move("BD"), w.assignment, ["BD"]),
    "elect a new first replica": Case([w.create_topic()], [w.move("DB")], w.elect, w.leader, "D"),
}


def shown_by_all(site, shown):
    return [shown(site, site.broker(name)) for name in "BD"]


@pytest.mark.parametrize("lagging", "AC", ids=["other", "deposed controller"])
@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_the_later_of_two_writes_holds(site, case, lagging):
    site.do(*case.before)
    pass_time(site, 1)
    site.store(lagging).stall()
    if lagging == "C":
        site.depose_controller()
    site.do(*case.missed)

    errors = site.send_during_lag(case.last, lagging)
    if errors == {ErrorCode.NOT_CONTROLLER}:
        errors = site.run(site.errors_of(case.last, lagging))
    pass_time(site, 3)
    assert shown_by_all(site, case.shown) == [case.expected] * 2
    assert errors == {case.error} - {None}

    before = case.shown(site, site.broker(lagging))
    take_down(site, site.ids[lagging])
    start(site, site.ids[lagging])
    assert case.shown(site, site.broker(lagging)) == before


def test_a_broker_that_has_returned_is_not_unregistered(site):
    take_down(site, site.ids["D"])
    site.store("A").stall()
    start(site, site.ids["D"])
    assert site.send_during_lag(w.unregister("D"), "A") == {ErrorCode.INVALID_REQUEST}
    assert site.zookeeper.tree.exists(znodes.known_broker_path(site.ids["D"]))


def all_writes(site):
    """Return one write for each API in the tests above."""
    writes = [w.unregister("D"), *(case.last for case in CASES.values())]
    return {write(site).API_KEY: write for write in writes}


def test_the_cases_cover_every_admin_write_that_uses_the_store(site):
    def uses_store(key):
        module = import_module(f"kavka.broker.handlers.{ALL_HANDLERS[key].module}")
        return iscoroutinefunction(module.handle)

    assert all_writes(site).keys() == set(filter(uses_store, keys.ADMIN_WRITES))


def test_the_controller_keeps_a_token_that_another_broker_has_renewed(site):
    site.do(w.create_token, w.expire_token(2000))
    site.store("C").stall()
    site.do(w.renew_token(HOUR_MS))
    pass_time(site, 3)
    site.node("C").process.loop.start(site.broker("C").authentication.tokens.remove_expired())
    pass_time(site, 1)
    site.store("C").catch_up()
    pass_time(site, 1)
    assert shown_by_all(site, w.token_hours) == [[1], [1]]


# -- abandoned writes ---------------------------------------------------------------------------

ABANDONED = [w.delete_topic, w.add_partition(2), w.change_config(TOPIC, RETENTION, "1")]


def assert_topic_is_untouched(site):
    pass_time(site, 5)
    assert site.assignment(NAME) == ["DB"]
    assert shown_by_all(site, w.overridden("topics")) == [[], []]


@pytest.mark.parametrize("paused", "AC", ids=["other", "controller"])
@pytest.mark.parametrize(
    "write", [*ABANDONED, w.grant(READ)], ids=["delete", "add", "alter", "grant"]
)
def test_a_machine_that_resumes_with_its_server_drops_abandoned_writes(site, write, paused):
    site.do(w.create_topic())
    link = site.run(site.network.connect(site.ids[paused], 600))
    pass_time(site, 1)
    site.store(paused).stall()
    loop = site.node(paused).process.loop
    loop.pause()
    site.wait(lambda: epoch_of(site, site.ids[paused]) is None)
    if paused == "C":
        site.await_next_controller()
    site.do(w.delete_topic, w.create_topic("DB"))
    loop.resume()
    assert site.send_during_lag(write, paused, link) == {ErrorCode.NETWORK_EXCEPTION}
    assert_topic_is_untouched(site)
    assert shown_by_all(site, w.allowed) == [[], []]


@pytest.mark.parametrize("write", ABANDONED, ids=["delete", "add", "alter"])
def test_a_write_that_waits_for_its_server_spares_a_recreated_topic(site, write):
    site.do(w.create_topic())
    pass_time(site, 1)
    site.store("C").stall()
    site.depose_controller()
    site.spawn(site.errors_of(write, "C"))
    pass_time(site, 0.5)
    site.do(w.delete_topic, w.create_topic("DB"))
    site.store("C").catch_up()
    assert_topic_is_untouched(site)


# -- the cost -----------------------------------------------------------------------------------


@pytest.mark.parametrize("through", "AC", ids=["other", "controller"])
def test_a_denied_write_causes_no_transaction(site, through):
    site.do(w.create_topic(), w.grant_cluster_action)  # the brokers are anonymous too
    for name in "ABCD":
        site.broker(name).authorizer._super_users = frozenset()
        site.broker(name).authorizer.forget_decisions()
    for key, write in all_writes(site).items():
        if key not in (38, 39, 40):  # no ACL governs a user's own tokens
            errors, *transactions = site.count_transactions(write, through)
            assert all("AUTHORIZATION_FAILED" in each.name for each in errors)
            assert (len(errors), transactions) == (1, [0, 0]), keys.api_name(key)


def test_a_read_causes_no_transaction(site):
    acls = k29.DescribeAclsRequest(
        resource_type_filter=1, pattern_type_filter=1, operation=1, permission_type=1
    )
    for request in (acls, k46.ListPartitionReassignmentsRequest(topics=None)):
        assert site.count_transactions(lambda _, each=request: each, "A") == (set(), 0, 0)


def test_the_items_of_a_request_share_one_sync(site):
    def grant_many(site):
        request = w.grant(READ)(site)
        request.creations = [w.acl(READ, name=f"t{number}") for number in range(120)]
        return request

    assert site.count_transactions(grant_many, "A") == (set(), 1, 120)
