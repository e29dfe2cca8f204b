"""Authorization in the console: roles, and filtering of metrics by the user's ACLs.

Roles protect the console's own resources: alarm rules, channels, tasks and the audit log. Metrics
are limited to the topics and groups that the user may describe. Requests that are forwarded to
brokers are authorized by the brokers.
"""

import asyncio
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from kavka.client.admin.roles import cluster_operations, infer_role
from kavka.client.admin.statistics import available_groups
from kavka.client.admin.topics import list_topics
from kavka.client.registry.errors import NoRegistry
from kavka.management.forwarding import ANONYMOUS
from kavka.management.http import auditing
from kavka.management.metrics.names import DIMENSIONS, SAMPLED_METRICS
from kavka.management.problems import Problem
from kavka.protocol.errors import ErrorCode
from kavka.runtime.texts import tr

if TYPE_CHECKING:
    from kavka.client.admin.statistics import GroupOffsets, Reading
    from kavka.client.registry.client import RegistryClient
    from kavka.management.http.routes import Call
    from kavka.management.metrics.values import Key, Values


Role = Literal["viewer", "operator", "admin"]

_ROLES: Final = (None, "viewer", "operator", "admin")
"""Roles in ascending order. Each includes the permissions of the previous ones."""


async def has_role(call: "Call", role: Role) -> bool:
    """Return whether the current user has at least this role."""
    held = infer_role(await cluster_operations(call.cluster))
    return _ROLES.index(held) >= _ROLES.index(role)


async def require_role(call: "Call", role: Role) -> None:
    """Check that the current user has at least this role.

    If not, write the denial to the audit log and raise Problem.
    """
    if not await has_role(call, role):
        code = ErrorCode.CLUSTER_AUTHORIZATION_FAILED
        auditing.log_denied(code)
        raise Problem(403, code.name, tr("This requires the %(role)s role", role=role))


async def registry_for(call: "Call", role: Role | None) -> "RegistryClient":
    """Return a client of the console's schema registry. Raises Problem.

    The built-in registry checks the user's ACLs itself. An external registry cannot, because it
    receives the console's credentials rather than the user's. In that case, this function requires
    the user to have the console role ``role``, unless that is None.
    """
    schemas = call.app.schemas_for(call.user)
    if schemas is None:
        raise Problem(404, ErrorCode.RESOURCE_NOT_FOUND.name, str(NoRegistry()))
    if role is not None and call.app.has_external_registry:
        await require_role(call, role)
    return schemas.client


class Visibility(NamedTuple):
    """Topics and groups that a user may describe. None means all of them."""

    topics: frozenset[str] | None
    groups: frozenset[str] | None

    def allows(self, dimension: str, key: "Key") -> bool:
        """Return whether the user may see the metric series with the label values ``key``."""
        labels = dict(zip(DIMENSIONS[dimension], key, strict=True))
        return (
            self.topics is None or "topic" not in labels or labels["topic"] in self.topics
        ) and (self.groups is None or "group" not in labels or labels["group"] in self.groups)

    def filter_values(self, values: "Values") -> "Values":
        """Return only the metric values that the user may see."""
        if self == _ALL:
            return values
        return {
            name: {
                k: v for k, v in series.items() if self.allows(SAMPLED_METRICS[name].dimension, k)
            }
            for name, series in values.items()
        }

    def filter_reading(self, reading: "Reading") -> "Reading":
        """Return a copy of ``reading`` with only the topics and groups that the user may see."""
        topics, groups = self
        if topics is None or groups is None:
            return reading
        brokers = {
            node: broker
            and broker._replace(
                partitions={p: each for p, each in broker.partitions.items() if p[0] in topics}
            )
            for node, broker in reading.brokers.items()
        }

        def visible(by_group: "GroupOffsets") -> "GroupOffsets":
            return {
                group: {tp: value for tp, value in values.items() if tp.topic in topics}
                for group, values in by_group.items()
                if group in groups
            }

        return reading._replace(
            brokers=brokers,
            topics={name: each for name, each in reading.topics.items() if name in topics},
            groups=visible(reading.groups),
            share_lags=visible(reading.share_lags),
        )


_ALL: Final = Visibility(None, None)


async def visibility(call: "Call") -> Visibility:
    """Return the topics and groups that the current user may describe."""
    if call.user.name == ANONYMOUS:
        return _ALL
    topics, (groups, _) = await asyncio.gather(
        list_topics(call.cluster), available_groups(call.cluster)
    )
    return Visibility(frozenset(t.name for t in topics), frozenset(g.name for g in groups))


async def sees_everything(call: "Call") -> bool:
    """Return whether the current user is an admin, or may describe all topics and groups."""
    if await has_role(call, "admin"):
        return True
    topics, groups = await visibility(call)
    if topics is None or groups is None:
        return True
    reading = (await call.sample()).reading
    return topics.issuperset(reading.topics) and groups.issuperset(reading.groups)
