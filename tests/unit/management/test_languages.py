"""Every text that pages show has a translation, with the same places for values."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from kavka.config.topic import TOPIC_OPTIONS
from kavka.management.alarms.facts import FACTS
from kavka.management.alarms.rules import SHIPPED
from kavka.management.figures.names import FIGURES
from kavka.management.web import alarms, capacity, consumers, messages, monitoring, page, topics
from kavka.management.web.languages import ENGLISH, LANGUAGES, translations, translator

WEB = Path(page.__file__).parent
MANAGEMENT = WEB.parent
_TEXT = re.compile(r"""\b_\(\s*("(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*')""")
_PLACE = re.compile(r"%\(\w+\)s")

OF_SCRIPTS = {
    # What only the API, `kavka doctor` and other commands say.
    *("api/figures", "api/metrics", "api/openapi", "api/probes", "api/session", "api/shapes"),
    *("api/certificates", "api/tokens", "cluster/client_settings", "cluster/configs"),
    *("cluster/diagnosis", "http/logins", "http/uploads", "web/charts"),
}
_WORDS = re.compile(r"[a-z]{2,} [a-z]{2,}")


def texts() -> set[str]:
    found = {
        text[1:-1]
        for template in (WEB / "templates").glob("*.html")
        for text in _TEXT.findall(template.read_text())
    }
    found.update(name for _, name in page.MENU)
    found.update(page.NOTES.values())
    found.update(messages._WHY.values())
    found.update(consumers._WAYS.values())
    found.update((*capacity._POLICIES.values(), *monitoring.TITLES.values()))
    found.update(figure.meaning for figure in FIGURES.values())
    found.update(fact.meaning for fact in FACTS.values())
    found.update(text for rule in SHIPPED.values() for text in (rule.name, rule.advice))
    found.update((*alarms.STATISTICS, *alarms.LEVELS))
    found.update(TOPIC_OPTIONS[name].doc for name in topics.SETTINGS)
    return found | {"Instance", "Settings"}


def sentences() -> Iterator[str]:
    """What the code behind the pages says, with 7 for each value."""
    for name in ("application", "server"):
        yield from _said(ast.parse((MANAGEMENT / f"{name}.py").read_text()))
    for folder in ("alarms", "api", "cluster", "http", "tasks", "web"):
        for file in sorted((MANAGEMENT / folder).glob("*.py")):
            if f"{folder}/{file.stem}" not in OF_SCRIPTS:
                yield from _said(ast.parse(file.read_text()))


def _said(node: ast.AST) -> Iterator[str]:
    match node:
        case ast.Expr(ast.Constant()) | ast.Assert():
            return  # what the code is for
        case ast.Call(ast.Attribute(ast.Name("log"))):
            return
        case ast.Constant(str() as text):
            told = text
        case ast.JoinedStr():
            told = "".join(e.value if isinstance(e, ast.Constant) else "7" for e in node.values)
        case _:
            for each in ast.iter_child_nodes(node):
                yield from _said(each)
            return
    if _WORDS.search(told) and "<" not in told:
        yield told


@pytest.mark.parametrize("language", [each for each in LANGUAGES if each != ENGLISH])
def test_every_text_is_translated(language: str) -> None:
    known = translations(language)
    assert sorted(texts() - known.keys()) == []
    for text, translation in known.items():
        assert sorted(_PLACE.findall(text)) == sorted(_PLACE.findall(translation)), text
    translate = translator(language)
    assert sorted(each for each in set(sentences()) if translate(each) == each) == []
