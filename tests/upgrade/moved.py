"""The private modules and names that have moved since a release, whose tests import them."""

import re
import runpy
from pathlib import Path

MOVED = {
    "kavka.broker.produce.refusals": "kavka.replication.partitions.refusals",
    "kavka.cli.completion": "kavka.cli.syntax.completion",
    "kavka.cli.console_client": "kavka.cli.rest.console_client",
    "kavka.cli.console_consumer": "kavka.cli.records.console_consumer",
    "kavka.cli.console_tasks": "kavka.cli.rest.console_tasks",
    "kavka.cli.export_reader": "kavka.cli.records.export_reader",
    "kavka.cli.grammar": "kavka.cli.syntax.grammar",
    "kavka.cli.help_pages": "kavka.cli.syntax.help_pages",
    "kavka.cli.hints": "kavka.cli.syntax.hints",
    "kavka.cli.internal_formatters": "kavka.cli.records.internal_formatters",
    "kavka.cli.machine_plan": "kavka.cli.machine.machine_plan",
    "kavka.cli.record_format": "kavka.cli.records.record_format",
    "kavka.cli.record_input": "kavka.cli.records.record_input",
    "kavka.cli.record_options": "kavka.cli.records.record_options",
    "kavka.cli.record_printer": "kavka.cli.records.record_printer",
    "kavka.cli.registry_options": "kavka.cli.rest.registry_options",
    "kavka.cli.retry_warnings": "kavka.cli.records.retry_warnings",
    "kavka.cli.schema_input": "kavka.cli.records.schema_input",
    "kavka.cli.serving": "kavka.cli.machine.serving",
    "kavka.cli.supervisor": "kavka.cli.machine.supervisor",
    "kavka.cli.vocabulary": "kavka.cli.syntax.vocabulary",
    "kavka.client.admin.purge": "kavka.client.purge",
    "kavka.protocol.machines": "kavka.placement.machines",
    "kavka.protocol.move_planner": "kavka.placement.move_planner",
    "kavka.replication.controller_inbox": "kavka.replication.inbox.controller_inbox",
    "kavka.replication.copied_logs": "kavka.replication.stale_disks.copied_logs",
    "kavka.replication.delayed_append": "kavka.replication.partitions.delayed_append",
    "kavka.replication.disk_history": "kavka.replication.stale_disks.disk_history",
    "kavka.replication.eviction": "kavka.replication.membership.eviction",
    "kavka.replication.isr": "kavka.replication.partitions.isr",
    "kavka.replication.isr_manager": "kavka.replication.replicas.isr_manager",
    "kavka.replication.isr_writer": "kavka.replication.replicas.isr_writer",
    "kavka.replication.known_brokers": "kavka.replication.membership.known_brokers",
    "kavka.replication.lost_heads": "kavka.replication.membership.lost_heads",
    "kavka.replication.partition": "kavka.replication.partitions.partition",
    "kavka.replication.purgatory": "kavka.replication.partitions.purgatory",
    "kavka.replication.rate": "kavka.replication.partitions.rate",
    "kavka.replication.registration": "kavka.replication.membership.registration",
    "kavka.replication.replica_manager": "kavka.replication.replicas.replica_manager",
    "kavka.replication.request_parts": "kavka.replication.inbox.request_parts",
    "kavka.replication.rollback": "kavka.replication.stale_disks.rollback",
    "kavka.replication.store_mirror": "kavka.replication.store.mirror",
    "kavka.replication.store_monitor": "kavka.replication.store.monitor",
    "kavka.replication.stray_logs": "kavka.replication.stale_disks.stray_logs",
    "kavka.replication.throttling": "kavka.replication.partitions.throttling",
    "kavka.replication.unclean_start": "kavka.replication.stale_disks.unclean_start",
    "kavka.testing.base": "kavka.testing.fixtures.base",
    "kavka.testing.broker": "kavka.testing.fixtures.broker",
    "kavka.testing.chaos": "kavka.testing.chaos.engine",
    "kavka.testing.chaos_plan": "kavka.testing.chaos.plan",
    "kavka.testing.cluster": "kavka.testing.fixtures.cluster",
    "kavka.testing.consequences": "kavka.testing.chaos.consequences",
    "kavka.testing.control_http": "kavka.testing.server.control_http",
    "kavka.testing.disruptions": "kavka.testing.chaos.disruptions",
    "kavka.testing.environment": "kavka.testing.brokers.environment",
    "kavka.testing.ephemeral": "kavka.testing.server.ephemeral",
    "kavka.testing.error_responses": "kavka.testing.messages.error_responses",
    "kavka.testing.event_api": "kavka.testing.fixtures.event_api",
    "kavka.testing.events": "kavka.testing.brokers.events",
    "kavka.testing.expelled": "kavka.testing.brokers.expelled",
    "kavka.testing.fault_rules": "kavka.testing.faults.fault_rules",
    "kavka.testing.faults": "kavka.testing.fixtures.fault_api",
    "kavka.testing.guest": "kavka.testing.brokers.guest",
    "kavka.testing.injected_errors": "kavka.testing.faults.injected_errors",
    "kavka.testing.logins": "kavka.testing.fixtures.logins",
    "kavka.testing.losses": "kavka.testing.chaos.losses",
    "kavka.testing.operations": "kavka.testing.brokers.operations",
    "kavka.testing.patches": "kavka.testing.fixtures.patches",
    "kavka.testing.plugin.findings": "kavka.testing.sweep.findings",
    "kavka.testing.plugin_hooks": "kavka.testing.plugin.hooks",
    "kavka.testing.registry": "kavka.testing.brokers.registry",
    "kavka.testing.remote": "kavka.testing.fixtures.remote",
    "kavka.testing.report": "kavka.testing.brokers.report",
    "kavka.testing.request_log": "kavka.testing.messages.request_log",
    "kavka.testing.security": "kavka.testing.fixtures.security",
    "kavka.testing.serialization": "kavka.testing.fixtures.serialization",
    "kavka.testing.targets": "kavka.testing.messages.targets",
    "kavka.testing.topic_history": "kavka.testing.chaos.topic_history",
    "kavka.testing.waiting": "kavka.testing.fixtures.waiting",
}

_FROM_IMPORT = r"^(?P<indent> *)from (?P<module>kavka[\w.]*) import (?P<names>\([^)]*\)|[\w, ]+)"
_DOTTED_NAME = r"\bkavka(?:\.\w+)+"
_REFERENCE = re.compile(f"{_FROM_IMPORT}|{_DOTTED_NAME}", re.MULTILINE)


def moves_since(release: Path) -> dict[str, str]:
    """Return the moves that an unpacked release does not list. It may reuse the others' names."""
    table = release / "tests/upgrade/moved.py"
    earlier = runpy.run_path(str(table))["MOVED"] if table.exists() else {}
    return {old: new for old, new in MOVED.items() if old not in earlier}


def with_current_names(source: str, moves: dict[str, str]) -> str:
    """Return a release's Python source with its imports and patch targets brought up to date."""
    return _REFERENCE.sub(lambda match: _current_reference(match, moves), source)


def _current_reference(match: re.Match, moves: dict[str, str]) -> str:
    if not match["module"]:
        return _current_name(match[0], moves)
    names = re.findall(r"(\w+)(?: as (\w+))?", re.sub("#.*", "", match["names"]))
    if not any(f"{match['module']}.{name}" in moves for name, _ in names):
        return match[0].replace(match["module"], _current_name(match["module"], moves), 1)
    lines = []
    for name, alias in names:
        module, _, new_name = _current_name(f"{match['module']}.{name}", moves).rpartition(".")
        local_name = alias or name
        imported = new_name if new_name == local_name else f"{new_name} as {local_name}"
        lines.append(f"{match['indent']}from {module} import {imported}")
    return "\n".join(lines)


def _current_name(name: str, moves: dict[str, str]) -> str:
    if name in moves:
        return moves[name]
    parent, _, last = name.rpartition(".")
    return f"{_current_name(parent, moves)}.{last}" if parent else name
