"""``/manager-password``: the password of ``manager``, each instance's administrator.

``manager`` is a regular broker user. If ACLs are enabled, it is granted the admin role.
"""

import asyncio
from typing import Final

import msgspec

from kavka.client.admin import dry_runs, roles, users
from kavka.client.admin.brokers import describe_cluster
from kavka.management.http.routes import Call, put
from kavka.management.problems import Problem
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30007_describe_health import (
    DescribeHealthRequest,
    DescribeHealthResponse,
    ZooKeeperState,
)
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

MANAGER: Final = "manager"


class ManagerPassword(msgspec.Struct, forbid_unknown_fields=True):
    """New password and its confirmation."""

    password: str
    confirmation: str


@put("/manager-password")
async def reset(call: Call, body: ManagerPassword, *, dry_run: bool = False) -> None:
    """Set the password of the ``manager`` user, ending sessions that used the old password.

    If a broker is down or cut off from ZooKeeper, the password is changed on the other brokers, and
    the response is a 409 that names the broker. The request can be repeated.
    """
    if body.password != body.confirmation:
        raise Problem(400, "PASSWORDS_DIFFER", tr("The passwords do not match"), "confirmation")
    if dry_run:
        users.check_password(MANAGER, body.password)
        await dry_runs.require_cluster_alter(call.cluster)
        return
    brokers = [each.id for each in (await describe_cluster(call.cluster)).brokers]
    await users.set_password(call.cluster, MANAGER, body.password)
    try:
        await roles.grant(call.cluster, MANAGER, "admin")
    except KafkaError as error:
        if error.code != ErrorCode.SECURITY_DISABLED:  # no authorizer, so no role is needed
            raise
    await call.app.logins.end_all(MANAGER)
    reached = await asyncio.gather(*(_receives_changes(call, each) for each in brokers))
    if missing := [str(each) for each, ok in zip(brokers, reached, strict=True) if not ok]:
        message = tr(
            "The new password is saved, but has not reached broker %(ids)s, which may still accept "
            "the old one. Bring the broker back, then try again",
            ids=", ".join(missing),
        )
        raise Problem(409, ErrorCode.BROKER_NOT_AVAILABLE.name, message)


async def _receives_changes(call: Call, broker: int) -> bool:
    """Return whether a broker is running and gets change notifications from ZooKeeper."""
    try:
        report = await call.app.brokers.send(
            DescribeHealthRequest(), DescribeHealthResponse, broker
        )
    except BrokerUnavailable, KafkaError:
        return False
    return report.zookeeper not in (ZooKeeperState.SLOW, ZooKeeperState.DISCONNECTED)
