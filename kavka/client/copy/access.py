"""The copy of ACLs and quotas."""

from kavka.client.admin.acls import Acl
from kavka.client.admin.quotas import Quota
from kavka.client.copy.model import Access, CopyError, Side
from kavka.client.copy.report import Report


async def require_authorizer(source: Side, target: Side) -> None:
    """Raise CopyError if a cluster could not take the ACLs that protect the source's topics."""
    acls = (await source.access()).acls
    if acls and _lacks_authorizer(await target.access()):
        raise CopyError(
            f"The source has {len(acls)} ACLs, but the target has no authorizer. Set "
            "authorizer.class.name there. To copy without the ACLs, pass --no-acls or --allow-loss"
        )


def _lacks_authorizer(access: Access) -> bool:
    return access.acls is None and "ACLs" not in access.denied


async def copy_access(
    source: Side, target: Side, mode: str, report: Report, *, is_wanted: bool
) -> None:
    """Copy or compare the ACLs and quotas, and report what else the source has."""
    ours, theirs = await source.access(), await target.access()
    report.not_copied += ours.notes
    if not is_wanted:
        if ours.acls or ours.quotas or ours.denied:
            report.not_copied.append("ACLs and quotas. To copy them, pass --acls.")
        return
    acls = ours.acls or []
    quotas = ours.quotas or []
    if acls and not target.is_backup:
        acls = _acls_for_cluster(acls, theirs, report)
    missing = _missing(acls, quotas, theirs)
    if mode == "copy":
        await target.put_access(ours if target.is_backup else missing)
    elif mode == "verify" and (lacking := missing.acls or missing.quotas):
        raise CopyError(f"the target lacks {lacking[0]}")
    report.acls, report.quotas = len(acls), len(quotas)
    if ours.denied:
        raise CopyError(
            "the source's user may not read them all. Give it Describe and DescribeConfigs on the "
            "cluster, or leave them out with --no-acls"
        )


def _acls_for_cluster(acls: list[Acl], target: Access, report: Report) -> list[Acl]:
    """Return the ACLs that a cluster can take, and report how it will still differ."""
    if _lacks_authorizer(target):
        report.add_lost(
            f"{len(acls)} ACLs, because the target has no authorizer. Set "
            "authorizer.class.name there and copy again."
        )
        return []
    if extra := set(target.acls or ()).difference(acls):
        report.not_copied.append(
            f"Deletions of ACLs: the target keeps {len(extra)} that the source lacks. "
            "Review them with kavka acls --list."
        )
    return acls


def _missing(acls: list[Acl], quotas: list[Quota], target: Access) -> Access:
    """Return the ACLs and quotas that the target lacks."""
    present = set(target.acls or ())
    limits = {each.entity: each.values for each in target.quotas or ()}

    def is_set(quota: Quota) -> bool:
        return quota.values.items() <= limits.get(quota.entity, {}).items()

    return Access(
        [each for each in acls if each not in present],
        [each for each in quotas if not is_set(each)],
    )
