"""The advice of ``kavka doctor`` and the console on brokers whose rules differ.

A difference can be deliberate, so it changes no exit code, health state or alarm.
"""

from collections import defaultdict
from collections.abc import Mapping

from kavka.client.admin.broker_rules import rules_of
from kavka.client.diagnostics.findings import Finding
from kavka.client.diagnostics.health_checks import Reports, current_reports, name_brokers
from kavka.runtime.texts import join, tr


def check_differences(reports: Reports) -> list[Finding]:
    """Report each rule that keeps records or admits users, and is not the same on all brokers."""
    by_rule: defaultdict[str, dict[str, list[int]]] = defaultdict(dict)
    for node, report in current_reports(reports).items():
        rules = rules_of(report)
        if report.listeners:
            rules["listeners"] = ", ".join(sorted(report.listeners))
        for name, value in rules.items():
            by_rule[name].setdefault(value, []).append(node)
    return [_finding(name, values) for name, values in by_rule.items() if len(values) > 1]


def _finding(name: str, brokers_by_value: Mapping[str, list[int]]) -> Finding:
    values = [
        tr("%(value)s on %(brokers)s", value=value, brokers=name_brokers(brokers))
        for value, brokers in brokers_by_value.items()
    ]
    detail = tr("Brokers differ in %(name)s: %(values)s", name=name, values=join(values))
    advice = tr(
        "Unless this is deliberate, make them agree. To see where a value comes from, run: "
        "kavka configs describe --broker ID --all"
    )
    return Finding("health", "Broker settings", True, detail, advice, conclusive=False)
