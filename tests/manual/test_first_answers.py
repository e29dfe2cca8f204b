"""The defaults in the README's features and the tested clients' versions are the real ones."""

import re

import pytest

from kavka.config.flavours import FLAVOURS
from kavka.config.limits import PARTITIONS_PER_TOPIC_MAX
from kavka.config.min_isr import MIN_ISR, effective_min_isr
from kavka.config.options import BROKER_OPTIONS
from kavka.config.profiles import INTERNAL_SASL_SSL, PORTS, PUBLIC_PLAIN, PUBLIC_SASL_SSL
from tests.manual.blocks import ROOT

# The files that pin the versions of clients.
PINS = (
    "examples/go/go.mod",
    "examples/java/pom.xml",
    "examples/node/package.json",
    "tests/clients/test_old_clients.py",
    "tests/constraints.txt",
    "tests/copying/go/go.mod",
    "tests/fixture/test_sweep.py",
    "tests/java/maven.py",
)


def default(setting):
    return BROKER_OPTIONS[setting].default


def claims():
    small, medium, large = sorted({each.partitions for each in FLAVOURS.values()})
    return [
        f"`min.insync.replicas` is {effective_min_isr(default(MIN_ISR), 3)} for three replicas",
        f"deleted after {default('log.retention.hours')} hours",
        f"{PARTITIONS_PER_TOPIC_MAX:,} for each topic",
        f"caps the total at {small:,}, {medium:,} or {large:,}",
        f"At {default('capacity.threshold.percent')} % disk usage",
        f"Clients use {default('port')}, in plaintext on {default('host.name')}",
        f"has {PORTS[INTERNAL_SASL_SSL]} (SASL_SSL) instead",
        f"adds {PORTS[PUBLIC_PLAIN]} (plaintext) or {PORTS[PUBLIC_SASL_SSL]} (SASL_SSL)",
    ]


@pytest.mark.parametrize("claim", claims())
def test_the_readmes_features_have_the_defaults(claim):
    features = (ROOT / "README.md").read_text().partition("## Features")[2].partition("\n## ")[0]
    assert claim in features


def test_each_tested_version_is_pinned():
    def versions(text):
        return set(re.findall(r"\d+(?:\.\d+){2,}", text))

    page = (ROOT / "docs/compatibility.md").read_text().partition("## Known faults")[0]
    rows = [line.split("|") for line in page.splitlines() if line.startswith("|")]
    listed = versions(" ".join(row[3] for row in rows))
    pinned = versions(" ".join((ROOT / path).read_text() for path in PINS))
    assert listed
    assert listed <= pinned
