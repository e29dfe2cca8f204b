"""Eviction: deleting a dead broker's registration before its ZooKeeper session expires.

To the rest of the cluster, an eviction looks exactly like a session expiry, so it works with any
controller. The protocol uses one ephemeral znode per registration, the *liveness znode*:

1. A broker consents to eviction by creating its liveness znode. Kafka and older Kavka releases
   create none, and are never evicted.
2. Another broker that suspects it of being dead *challenges* it by writing to that znode.
3. If the suspect is alive, it responds by clearing the znode.
4. If the znode is unchanged after a grace period, the challenger deletes it in one transaction with
   the registration, and with ``/controller`` if the suspect holds it.

The liveness znode's name contains the broker epoch, and a broker deletes its old one before it
registers again. A delayed or resent eviction therefore cannot hit a later registration.
"""

import asyncio
import contextlib
from collections.abc import Callable
from enum import Enum
from typing import Final, NamedTuple

from kavka.replication import znodes
from kavka.replication.store.base import (
    BadVersion,
    Check,
    Delete,
    MetadataStore,
    MultiFailed,
    NodeExists,
    NoNode,
    Operation,
    Watch,
)
from kavka.replication.znodes import BadNode, Registration
from kavka.runtime.backoff import backoff

EXEMPTION_SECONDS: Final = 600.0  # exemption from eviction after the first wrong eviction
_EXEMPTION_SECONDS_MAX: Final = 86_400.0
FORGET_SECONDS: Final = 86_400.0  # without an eviction, after which the earlier ones do not count


class Member(NamedTuple):
    """A registered broker, with its broker epoch and the session that holds its registration."""

    id: int
    epoch: int
    session: int
    registration: Registration


class Verdict(Enum):
    """The outcome of a challenge, which tests whether a broker is still alive."""

    EVICTED = "evicted"
    ALIVE = "alive"  # the broker responded
    NO_CONSENT = "no consent"  # the broker has no liveness znode, or has left in the meantime


def exemption_seconds(wrong_evictions: int) -> float:
    """Return for how long a broker opts out of eviction after it was evicted while still alive.

    The time doubles with each such eviction, so that a persistent fault cannot make partition
    leadership move back and forth.
    """
    return backoff(wrong_evictions, EXEMPTION_SECONDS, _EXEMPTION_SECONDS_MAX)


def eviction_operations(
    suspect: Member, challenge_version: int, controller_epoch_version: int, controller_session: int
) -> list[Operation]:
    """Return the ZooKeeper transaction that deletes the registration of the broker ``suspect``.

    The transaction fails if the broker has responded to the liveness challenge. It also fails if a
    controller was elected after the controller epoch was read, because ``/controller`` may then no
    longer belong to ``controller_session``.
    """
    operations: list[Operation] = [
        Check(znodes.CONTROLLER_EPOCH, controller_epoch_version),
        Delete(znodes.liveness_path(suspect.id, suspect.epoch), challenge_version),
        Delete(znodes.broker_path(suspect.id)),
    ]
    if controller_session == suspect.session:
        operations.append(Delete(znodes.CONTROLLER))
    return operations


async def read_member(
    store: MetadataStore, broker_id: int, watch: Watch | None = None
) -> Member | None:
    """Return a registered broker, or None if it has no valid registration. Raises StoreError."""
    path = znodes.broker_path(broker_id)
    try:
        data, stat = await store.get(path, watch)
        registration = znodes.decode_registration(path, data)
    except NoNode, BadNode:
        return None
    return Member(broker_id, stat.czxid, stat.ephemeral_owner, registration)


# -- the challenger -----------------------------------------------------------------------------


async def challenge(
    store: MetadataStore,
    suspect: Member,
    challenger: int,
    grace_seconds: float,
    is_suspected: Callable[[], bool],
) -> Verdict:
    """Request a sign of life from ``suspect``, and evict that broker if none comes in time.

    ``is_suspected`` returns False once the broker has shown in another way that it is alive. Raises
    StoreError.
    """
    path = znodes.liveness_path(suspect.id, suspect.epoch)
    try:
        pending, stat = await store.get(path)
        if stat.ephemeral_owner != suspect.session:
            return Verdict.NO_CONSENT  # created after the registration's session had expired
        version = stat.version
        if not pending:
            # A conflict means that another broker wrote a challenge first. Wait for that one.
            with contextlib.suppress(BadVersion):
                await store.set(path, znodes.dump_body({"challenger": challenger}), version)
            version += 1
        await asyncio.sleep(grace_seconds)
        return await _evict(store, suspect, version, is_suspected)
    except NoNode:
        return Verdict.NO_CONSENT
    except BadVersion:
        return Verdict.ALIVE


async def _evict(
    store: MetadataStore, suspect: Member, challenge_version: int, is_suspected: Callable[[], bool]
) -> Verdict:
    while True:
        _, epoch = await store.get(znodes.CONTROLLER_EPOCH)
        controller = await store.exists(znodes.CONTROLLER)
        session = 0 if controller is None else controller.ephemeral_owner
        if not is_suspected():  # checked last, because the reads wait while ZooKeeper is down
            return Verdict.ALIVE
        try:
            await store.multi(
                eviction_operations(suspect, challenge_version, epoch.version, session)
            )
        except MultiFailed as failure:
            if failure.index != 0 or not isinstance(failure.error, BadVersion):
                raise failure.error from None
        else:
            return Verdict.EVICTED


# -- the suspect --------------------------------------------------------------------------------


async def consent(store: MetadataStore, broker_id: int, epoch: int) -> None:
    """Create the broker's liveness znode, which allows other brokers to evict it.

    Raises StoreError.
    """
    with contextlib.suppress(NodeExists):
        await store.create(znodes.LIVENESS)
    with contextlib.suppress(NodeExists):
        await store.create(znodes.liveness_path(broker_id, epoch), ephemeral=True)


async def withdraw(store: MetadataStore, broker_id: int, epoch: int) -> None:
    """Delete the broker's liveness znode, which makes any eviction in progress fail.

    Raises StoreError.
    """
    with contextlib.suppress(NoNode):
        await store.delete(znodes.liveness_path(broker_id, epoch))


async def answer(store: MetadataStore, broker_id: int, epoch: int, watch: Watch) -> None:
    """Show that this broker is alive, if another broker has challenged it. Raises StoreError.

    ``watch`` is set on the liveness znode, to report the next challenge.
    """
    path = znodes.liveness_path(broker_id, epoch)
    with contextlib.suppress(NoNode, BadVersion):
        pending, stat = await store.get(path, watch)
        if pending:
            await store.set(path, b"", stat.version)
