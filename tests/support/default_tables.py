"""The manual's tables of defaults that differ from Kafka's, generated from the settings.

``python -m tests.support.default_tables`` writes them into the pages.
"""

import re
from collections.abc import Mapping

from kavka.config import kafka_defaults, load
from kavka.config.broker import BrokerConfig
from kavka.config.option import render
from kavka.config.options import BROKER_OPTIONS
from kavka.testing.fixtures.base import fixture_settings
from tests.lint import ROOT

_TABLE = re.compile(r"(?<=<!-- python -m tests\.support\.default_tables -->\n)(\|.*\n)*")


def _table(columns: Mapping[str, BrokerConfig]) -> str:
    configs = {**columns, "Kafka": BrokerConfig({kafka_defaults.SETTING: "true"})}
    rows = [["Setting", *configs]]
    in_kafka = {name for name, option in BROKER_OPTIONS.items() if option.since != "kavka"}
    for name in sorted(in_kafka | kafka_defaults.DEFAULTS.keys()):
        values = [str(render(config.value(name))) for config in configs.values()]
        if len(set(values)) > 1:
            rows.append([f"`{name}`", *values])
    header, *body = (f"| {' | '.join(row)} |\n" for row in rows)
    return "".join((header, "|---" * len(rows[0]) + "|\n", *body))


def pages() -> dict[str, str]:
    """Return the text that each page must have, by its path in the repository."""
    configured = load.read(None, {"KAFKA_DELETE_TOPIC_ENABLE": "true"}, kafka_env=True).config
    tables = {
        "docs/reference/testing.md": _table({"Fixture": BrokerConfig(fixture_settings({}))}),
        "docs/reference/image.md": _table({"Image": BrokerConfig(), "With `KAFKA_*`": configured}),
    }
    texts = {path: (ROOT / path).read_text() for path in tables}
    assert all(map(_TABLE.search, texts.values()))
    return {path: _TABLE.sub(tables[path], text, count=1) for path, text in texts.items()}


if __name__ == "__main__":
    for page, content in pages().items():
        (ROOT / page).write_text(content)
