"""The authorizer (Kafka's ``AclAuthorizer``): super users, ACLs and per-listener allow lists.

It is called for every topic of every request, so decisions are cached until an ACL changes. A
cached decision costs one dictionary lookup.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from kavka.broker.security.acl.decision import decide, decide_all, decide_any
from kavka.broker.security.acl.model import Operation, Resource
from kavka.broker.security.acl.table import AclTable, bare_host
from kavka.config.limits import ACL_DECISIONS_MAX
from kavka.runtime.name_cache import NameCache

if TYPE_CHECKING:
    from kavka.broker.security.acl.store import AclStore

_DecisionKey = tuple[str, str, Operation, Resource, str]
_TypeDecisionKey = tuple[str, str, Operation, Resource]


class Authorizer:
    """The authorizer of one broker.

    ``by_listener`` maps a listener's name to the principals that may use the listener. A listener
    without an entry is open to all principals. If ``acls`` is None, ACLs are not checked, so a
    principal that may use a listener may perform every operation.
    """

    __slots__ = (
        "_cached_decision",
        "_decisions",
        "_some_decisions",
        "_super_users",
        "_table",
        "acls",
        "by_listener",
        "denials",
        "open_by_default",
        "version",
    )

    def __init__(
        self,
        acls: "AclStore | None",
        super_users: frozenset[str] = frozenset(),
        *,
        open_by_default: bool = False,
        by_listener: Mapping[str, frozenset[str]] | None = None,
    ) -> None:
        self.acls = acls
        self.denials = 0  # counted by is_allowed(), which leaves out the filtering of listings
        self.version = 0  # increases whenever a decision may change
        self.open_by_default = open_by_default
        self._super_users = super_users
        self.by_listener = dict(by_listener or {})
        self._table = AclTable() if acls is None else acls.table
        self._decisions: NameCache[_DecisionKey, bool] = NameCache(ACL_DECISIONS_MAX)
        self._cached_decision = self._decisions.get  # looking it up in a subclass is slower
        self._some_decisions: NameCache[_TypeDecisionKey, bool] = NameCache(ACL_DECISIONS_MAX)
        if acls is not None:
            acls.on_change = self.forget_decisions

    def allowed(
        self, principal: str, host: str, operation: Operation, resource: Resource, name: str
    ) -> bool:
        """Return whether ``principal`` may perform ``operation`` on the resource ``name``.

        ``host`` is the client's address, as ``1.2.3.4`` or ``/1.2.3.4``.
        """
        key = (principal, host, operation, resource, name)
        decision = self._cached_decision(key)
        if decision is None:
            decision = self._decisions.remember(key, self._decide(*key))
        return decision

    def allowed_some(
        self, principal: str, host: str, operation: Operation, resource: Resource
    ) -> bool:
        """Return whether ``operation`` is allowed on at least one resource of a type (KIP-679)."""
        key = (principal, host, operation, resource)
        decision = self._some_decisions.get(key)
        if decision is None:
            decision = self._some_decisions.remember(key, self._decide_some(*key))
        return decision

    def allowed_all(
        self, principal: str, host: str, operation: Operation, resource: Resource
    ) -> bool:
        """Return whether ``operation`` is certainly allowed on any resource of a type."""
        if self.acls is None or principal in self._super_users:
            return True
        return decide_all(self._table, principal, bare_host(host), operation, resource)

    def admits(self, listener: str, principal: str) -> bool:
        """Return whether ``principal`` may use the listener."""
        principals = self.by_listener.get(listener)
        return principals is None or principal in principals

    def restrict_listeners(self, by_listener: Mapping[str, frozenset[str]]) -> None:
        """Replace the allowed principals of all listeners."""
        self.by_listener = dict(by_listener)
        self.version += 1

    def forget_decisions(self) -> None:
        """Clear the decision cache after an ACL change."""
        self.version += 1
        self._decisions.clear()
        self._some_decisions.clear()

    def _decide(
        self, principal: str, host: str, operation: Operation, resource: Resource, name: str
    ) -> bool:
        if self.acls is None or principal in self._super_users:
            return True
        verdict = decide(self._table, principal, bare_host(host), operation, resource, name)
        return self.open_by_default if verdict is None else verdict

    def _decide_some(
        self, principal: str, host: str, operation: Operation, resource: Resource
    ) -> bool:
        if self.acls is None or principal in self._super_users:
            return True
        return decide_any(
            self._table,
            principal,
            bare_host(host),
            operation,
            resource,
            open_by_default=self.open_by_default,
        )
