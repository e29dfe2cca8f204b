"""The effects of removing ACLs, for the confirmations on the pages of users and ACLs."""

from collections.abc import Collection
from typing import Final

import msgspec

from kavka.client.admin.acls import Acl
from kavka.management.http.routes import Call
from kavka.runtime.texts import enumeration, tr

_OPEN_BY_DEFAULT: Final = "allow.everyone.if.no.acl.found"


def describe(acl: Acl) -> str:
    """Return an ACL as one line."""
    return " ".join(msgspec.structs.astuple(acl))


def is_open_by_default(call: Call) -> bool:
    """Return whether everyone may use a resource that has no ACLs."""
    return (call.app.config.get_optional_str(_OPEN_BY_DEFAULT) or "").lower() == "true"


def opening_warning(call: Call, before: Collection[Acl], after: Collection[Acl]) -> str:
    """Return a warning if a change of all ACLs opens resources to everyone, or else ``""``."""
    if not is_open_by_default(call):
        return ""
    removed = sorted(set(before).difference(after))
    opened = [each for each in removed if not any(_covers(kept, each) for kept in after)]
    if not opened:
        return ""
    return tr(
        "This opens resources to everyone, because allow.everyone.if.no.acl.found is true: all of "
        "%(resources)s that have no other ACL.",
        resources=enumeration(dict.fromkeys(map(_resources_of, opened))),
    )


def _resources_of(acl: Acl) -> str:
    return f"{acl.resource} {acl.name}{'*' if acl.pattern == 'PREFIXED' else ''}"


def _covers(kept: Acl, removed: Acl) -> bool:
    """Return whether ``kept`` applies to every resource that ``removed`` applies to."""
    if kept.resource != removed.resource:
        return False
    if kept.pattern == "PREFIXED":
        return not _is_wildcard(removed) and removed.name.startswith(kept.name)
    return _is_wildcard(kept) or (removed.pattern == "LITERAL" and kept.name == removed.name)


def _is_wildcard(acl: Acl) -> bool:
    return (acl.pattern, acl.name) == ("LITERAL", "*")
