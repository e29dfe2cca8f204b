"""A real Kafka 2.3 denies the same requests as Kavka for every case of the ACL table.

``tests/process/test_acl_table.py`` checks Kavka against the table. This module checks the table
against Kafka.
"""

from collections.abc import Iterator, Sequence

import pytest

from kavka.broker.security.authorization import Resource
from kavka.protocol.keys import RANGES_2_3
from kavka.protocol.messages.k10_find_coordinator import (
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from kavka.protocol.schema import ZERO_UUID, Message
from tests.support.acl_cases import CASES, GROUP, TOPIC, Case, Permission
from tests.support.acl_requests import (
    DESCRIBE_ALL,
    USERS,
    Users,
    create_topics,
    expect,
    grant,
    revoke_all,
    send_case,
)
from tests.support.broker_process import wait_for
from tests.support.kafka_process import running_kafka
from tests.support.secured import ADMIN, settings
from tests.support.zookeeper import ZooKeeper, needs_zookeeper

pytestmark = [pytest.mark.cluster, pytest.mark.java, pytest.mark.long, needs_zookeeper]

VERSION = 1  # of the ACL APIs
# Later releases allow these requests (KIP-679; WriteTxnMarkers since 3.0), and so does Kavka.
LATER = {(22, "idempotent writer"), (27, "tool")}
REPORTED_LATER = {(20, "")}  # later releases report a missing topic to users with Describe
ADDED_LATER = {(32, "group"), (33, "group"), (44, "group")}  # Kafka 2.3 has no group configs
OLD = [
    case
    for case in CASES
    if case.key in RANGES_2_3
    and case.versions[0] <= RANGES_2_3[case.key][1]
    and (case.key, case.name) not in LATER | REPORTED_LATER | ADDED_LATER
]


@pytest.fixture(scope="module")
def users(zookeeper: ZooKeeper, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Users]:
    own = {
        **settings(USERS[1:]),
        "authorizer.class.name": "kafka.security.auth.SimpleAclAuthorizer",
        "super.users": f"User:{ADMIN};User:ANONYMOUS",  # the broker itself is ANONYMOUS
        "zookeeper.connect": zookeeper.chroot(),
    }
    with running_kafka("2.3", tmp_path_factory.mktemp("kafka"), own) as kafka:
        connected = Users(kafka)

        def responds() -> bool:
            try:
                return bool(connected[ADMIN])
            except ConnectionError, OSError:
                return False

        kafka.wait_for("Kafka to respond", responds)
        wait_for("a topic", lambda: is_created(connected))
        wait_for("a coordinator", lambda: is_coordinated(connected))
        grant(connected[ADMIN], "describer", DESCRIBE_ALL, version=VERSION)
        yield connected
        for wire in connected.values():
            wire.socket.close()


def is_created(users: Users) -> bool:
    try:
        create_topics(users[ADMIN], TOPIC)
    except AssertionError:
        return False  # there is no controller yet
    return True


def is_coordinated(users: Users) -> bool:
    request = FindCoordinatorRequest(key=GROUP)
    return not users[ADMIN].call(request, FindCoordinatorResponse, 1).error_code


def versions(case: Case) -> range:
    low, high = RANGES_2_3[case.key]
    return range(max(low, case.versions[0]), min(high, case.versions[1]) + 1)


def send_as(users: Users, user: str, case: Case, version: int) -> Message:
    return send_case(users[user], case, version, TOPIC, ZERO_UUID)


def known(permissions: Sequence[Permission]) -> list[Permission]:
    return [permission for permission in permissions if permission[0] < Resource.USER]


@pytest.mark.parametrize("case", OLD, ids=lambda case: f"{case.key}-{case.name}")
def test_kafka_denies_the_same_requests(case: Case, users: Users) -> None:
    for version in versions(case):
        expect(send_as(users, "nobody", case, version), case.denied, case, version)
        expect(send_as(users, "describer", case, version), case.describer, case, version)
    for permissions, code in (*case.partly, (case.needs, 0)):
        revoke_all(users[ADMIN], "worker", VERSION)
        grant(users[ADMIN], "worker", known(permissions), version=VERSION)
        for version in versions(case):
            # Kafka 2.3 applies ACL changes at once on the broker that received them.
            expect(send_as(users, "worker", case, version), code, case, version)


def test_only_what_later_releases_allow_is_left_out() -> None:
    for case in CASES:
        if (case.key, case.name) in LATER:
            assert case.denied == 31
    assert len(OLD) > 50
