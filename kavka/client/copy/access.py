"""The copy of ACLs and quotas."""

from kavka.client.copy.model import Access, CopyError, Side
from kavka.client.copy.report import Report


async def copy_access(
    source: Side, target: Side, mode: str, report: Report, *, is_wanted: bool
) -> None:
    """Copy or compare the ACLs and quotas, and report what else the source has."""
    ours, theirs = await source.access(), await target.access()
    report.not_copied += ours.notes
    if not is_wanted:
        if ours.acls or ours.quotas:
            report.not_copied.append("ACLs and quotas. To copy them, pass --acls.")
        return
    acls, quotas = ours.acls or [], ours.quotas or []
    present = set(theirs.acls or ())
    if not target.is_backup:
        if acls and theirs.acls is None:
            report.not_copied.append(
                f"{len(acls)} ACLs, because the target has no authorizer. Set "
                "authorizer.class.name there and copy again."
            )
            acls = []
        if acls and (extra := present.difference(acls)):
            report.not_copied.append(
                f"Deletions of ACLs: the target keeps {len(extra)} that the source lacks. "
                "Review them with kavka acls --list."
            )
    limits = {each.entity: each.values for each in theirs.quotas or ()}
    missing = Access(
        [each for each in acls if each not in present],
        [q for q in quotas if not q.values.items() <= limits.get(q.entity, {}).items()],
    )
    if mode == "copy":
        await target.put_access(ours if target.is_backup else missing)
    elif mode == "verify" and (lacking := missing.acls or missing.quotas):
        raise CopyError(f"the target lacks {lacking[0]}")
    report.acls, report.quotas = len(acls), len(quotas)
