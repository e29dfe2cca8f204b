"""Every message id has a translation with the same placeholders, and no translation is unused."""

import ast
import re
from functools import cache
from pathlib import Path

import jinja2
import pytest
from jinja2 import nodes

from kavka.management.web.languages import ENGLISH, LANGUAGES, catalogue

ROOT = Path(__file__).resolve().parents[4]
MANAGEMENT = ROOT / "kavka/management"
PLACEHOLDER = re.compile(r"%\((\w+)\)s")
TRANSLATED = [language for language in LANGUAGES if language != ENGLISH]

# Modules whose messages reach only the command line, the REST API, Prometheus or the log.
NOT_ON_PAGES = {
    "__main__", "api/figures", "api/probes", "client/settings",
    "client/properties", "client/topic_writer", "client/librdkafka_settings",
    "client/diagnostics/connectivity", "metrics/exposition", "metrics/jmx",
    "client/diagnostics/findings", "client/diagnostics/clocks", "http/libraries",
    "client/diagnostics/risks", "client/admin/replication_factor", "client/admin/waves",
    "client/diagnostics/dead_letters", "client/admin/landing", "client/diagnostics/stranded",
    "instances/files", "instances/security", "instances/systemd",  # contents of configuration files
}  # fmt: skip
# Like a broker's error messages, those of a schema registry are part of a protocol. Pages show them
# unchanged, whether they come from the built-in registry or from an external one.
SERVER_PACKAGES = ("registry/",)
COMMAND_PACKAGES = ("client/copy/",)  # used only by the command line
# A notification, a line of /etc/hosts, an internal error and a text that old releases stored.
ENGLISH_ONLY = {
    "This is a test notification from Kavka",
    "# the console cannot resolve ",
    " has no steps",
    "Records deleted before a group read them",
    "Add consumers, or lengthen the topic's retention.",
    "A load of 0 to 2 is normal. Add brokers or cores, or rebalance the partitions.",
    "Delete topics or records, shorten retention, or add disk space.",
    "Expand the disk, reduce the retention of large topics, or reassign partitions to "
    "other brokers.",
}


@cache
def modules():
    sources = {MANAGEMENT: ["**/*.py"], ROOT / "kavka": ["client/**/*.py", "runtime/texts.py"]}
    sources[ROOT] = ["config/dead_letters.py"]
    return {
        path.relative_to(base).with_suffix("").as_posix(): ast.parse(path.read_bytes())
        for base, patterns in sources.items()
        for pattern in patterns
        for path in base.glob(pattern)
    }


@cache
def messages():
    """Return the id and the argument names of each ``tr()`` and ``_()`` call."""
    found = []
    for name, module in modules().items():
        for call in ast.walk(module):
            if isinstance(call, ast.Call) and getattr(call.func, "id", None) == "tr":
                assert isinstance(call.args[0], ast.Constant), f"{name}:{call.lineno}: no literal"
                found.append((call.args[0].value, {each.arg for each in call.keywords}))
    for path in MANAGEMENT.rglob("*.html"):
        for call in jinja2.Environment().parse(path.read_text("utf-8")).find_all(nodes.Call):
            if getattr(call.node, "name", None) == "_":
                assert isinstance(call.args[0], nodes.Const), f"{path}:{call.lineno}: no literal"
                found.append((call.args[0].value, {each.key for each in call.kwargs}))
    return found


def unmarked_strings(node):
    match node:
        case ast.Expr(ast.Constant()) | ast.Assert() | ast.Call(ast.Attribute(ast.Name("log"))):
            pass
        case ast.Call(ast.Name("tr"), keywords=arguments):
            for argument in arguments:
                yield from unmarked_strings(argument)
        case ast.Constant(str() as text):
            yield text
        case _:
            for child in ast.iter_child_nodes(node):
                yield from unmarked_strings(child)


def test_arguments_match_the_placeholders():
    assert [id for id, names in messages() if set(PLACEHOLDER.findall(id)) != names] == []


@pytest.mark.parametrize("language", TRANSLATED)
def test_every_id_is_translated(language):
    assert {id for id, _ in messages() if not catalogue(language).get(id)} == set()


@pytest.mark.parametrize("language", TRANSLATED)
def test_every_translation_is_used(language):
    assert catalogue(language).keys() - {id for id, _ in messages()} == set()


@pytest.mark.parametrize("language", TRANSLATED)
def test_translations_have_the_same_placeholders(language):
    for id, translation in catalogue(language).items():
        names = set(PLACEHOLDER.findall(id))
        assert set(PLACEHOLDER.findall(translation)) == names, id
        if names:
            assert "%" not in PLACEHOLDER.sub("", id + translation).replace("%%", ""), id


def test_sentences_that_reach_pages_are_marked():
    sentences = {
        text
        for name, module in modules().items()
        if name not in NOT_ON_PAGES and not name.startswith(SERVER_PACKAGES + COMMAND_PACKAGES)
        for text in unmarked_strings(module)
        if re.search(r"[A-Za-z]{2,} [a-z]{2,} [a-z]{2,}", text) and "<" not in text
    }
    assert sentences == ENGLISH_ONLY
