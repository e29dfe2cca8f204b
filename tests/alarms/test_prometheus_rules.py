"""The shipped Prometheus rules are current, and fire on the series that a broker exports."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.alarms.prometheus_rules import PATH, alerts, render
from tests.support.broker_process import free_port, running_broker
from tests.support.browser import Browser
from tests.support.prerequisites import require_programs


def test_the_rules_are_current() -> None:
    assert PATH.read_text() == render(), "run python -m tests.alarms.prometheus_rules"


@pytest.fixture
def promtool(tmp_path: Path) -> str:
    """Unpack Debian's package, because installing it would start a server."""
    if found := shutil.which("promtool"):
        return found
    require_programs("apt-get", "dpkg")
    for package in ("promtool", "prometheus"):  # older releases have only the second
        if not subprocess.run(["apt-get", "download", "-qq", package], cwd=tmp_path).returncode:
            break
    [archive] = tmp_path.glob("*.deb")
    subprocess.run(["dpkg", "--extract", archive, tmp_path], check=True)
    return str(tmp_path / "usr" / "bin" / "promtool")


@pytest.mark.long
def test_each_rule_fires_and_resolves(promtool: str, tmp_path: Path) -> None:
    console = {"management.listener": f"127.0.0.1:{free_port()}"}
    with running_broker(tmp_path / "data", console) as broker:
        lines = Browser(broker.console).get("/metrics").text.splitlines()
    series = [{"series": 'up{job="kavka"}', "values": "1+0x4 0+0x4 1+0x4"}]
    assert any(line.startswith("kavka_lag_hidden 0") for line in lines)
    series.append({"series": 'kavka_lag_hidden{job="kavka"}', "values": "0+0x1 1+0x7 0+0x4"})
    for line in lines:
        if line.startswith(("kavka_health_", "kavka_broker_down", "dms_broker_")):
            bad = 100 if line.startswith("dms_") else 1
            name = line.rpartition(" ")[0].replace("{", '{job="kavka",')
            series.append({"series": name, "values": f"0+0x4 {bad}+0x4 0+0x4"})

    def firing(minute: int, count: int, names: str = ".*") -> dict:
        return {
            "expr": f'count(ALERTS{{alertstate="firing", alertname=~"{names}"}}) or vector(0)',
            "eval_time": f"{minute}m",
            "exp_samples": [{"labels": "{}", "value": count}],
        }

    expected = [
        firing(4, 0),
        firing(6, 0, "KavkaBrokerDown|KavkaScrapeFailing|KavkaUnderMinIsr"),  # a restart
        firing(7, len(list(alerts()))),
        firing(10, 0),
    ]
    case = {"interval": "1m", "input_series": series, "promql_expr_test": expected}
    [down] = (each for each in alerts() if each.name == "KavkaBrokerDown")
    named = {
        "exp_labels": {"job": "kavka", "severity": "critical"},
        "exp_annotations": {"summary": "Broker down (broker 1)", "description": down.advice},
    }
    case["alert_rule_test"] = [{"eval_time": "7m", "alertname": down.name, "exp_alerts": [named]}]
    cases = tmp_path / "cases.yml"
    cases.write_text(json.dumps({"rule_files": [str(PATH)], "tests": [case]}))
    subprocess.run([promtool, "check", "rules", PATH], check=True)
    subprocess.run([promtool, "test", "rules", cases], check=True)
