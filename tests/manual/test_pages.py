"""The commands, links and source paths in the README and the manual are right."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import click
import pytest

from kavka.cli.main import cli
from tests.manual import reference
from tests.manual.__main__ import ALONE
from tests.manual.blocks import PAGES, ROOT, Block, anchors
from tests.manual.expected import EXPECTED, SECTIONS, Expected
from tests.support.prerequisites import PROGRAMS, require_programs
from tests.support.zookeeper import require_zookeeper

COMMANDS = {section: {block.name for block in found} for section, found in SECTIONS.items()}
# The pages that a new user follows. Running the others is a long test.
FIRST_PAGES = ("README.md", "examples/README.md", "docs/api.md", "docs/tutorial.md")


def has_commands_to_run(section: str) -> bool:
    return bool(COMMANDS[section] - EXPECTED.get(section, Expected()).not_run.keys())


def require_programs_of(section: str) -> None:
    """Check for the programs that a section's commands, or their setup, mention."""
    expected = EXPECTED.get(section, Expected())
    commands = [each.text for each in SECTIONS[section] if each.name not in expected.not_run]
    text = "\n".join([*commands, expected.before, *expected.by_hand.values()])
    require_programs(*(name for name in PROGRAMS if re.search(rf"\b{name} ", text)))
    if re.search("kavka (instance create|cluster up)", text):
        require_zookeeper()


def run(section: str, environment: dict[str, str]) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(
        [sys.executable, "-m", "tests.manual", section],
        cwd=ROOT,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


@pytest.fixture(scope="module")
def runs(request: pytest.FixtureRequest) -> Iterator[dict[str, Future]]:
    """Run the selected sections two at a time, since each mostly waits for one command."""
    if subprocess.run([*ALONE, "true"], capture_output=True).returncode:
        pytest.skip("unshare cannot create namespaces here")
    items = [
        each for each in request.session.items if each.function is test_commands_work_as_written
    ]
    selected = [each.callspec.params["section"] for each in items]
    pool = ThreadPoolExecutor(2)
    # A process that inherits the environment while pytest changes it can fail with EFAULT.
    yield {section: pool.submit(run, section, dict(os.environ)) for section in selected}
    pool.shutdown(cancel_futures=True)


@pytest.mark.parametrize(
    "section",
    [
        pytest.param(each, marks=() if each in FIRST_PAGES else pytest.mark.long)
        for each in filter(has_commands_to_run, COMMANDS)
    ],
)
def test_commands_work_as_written(runs: dict[str, Future], section: str) -> None:
    require_programs_of(section)
    done = runs[section].result()
    assert done.returncode == 0, done.stdout


@pytest.mark.parametrize(
    ("printed", "is_shown"),
    [
        ("id=7 up\n1 passed in 9.99s\n", True),
        ("id=7 up\nmore\nlines\n1 passed in 0.10s\n", True),
        ("id=7\n up\n1 passed in 0.10s\n", False),
        ("id=7 up\n11 passed in 0.10s\n", False),
        ("id=7 up\n1 passed in 0.10s\na warning\n", False),
    ],
)
def test_output_may_differ_only_where_the_page_says_so(printed: str, is_shown: bool) -> None:
    assert Block(1, "sh", "", "id=… up\n…\n1 passed in 0.10s\n").is_output(printed) == is_shown


def test_all_pages_use_existing_commands_and_options() -> None:
    text = "".join(block.text for found in SECTIONS.values() for block in found)
    lines = re.findall(r"(?:^|\| )kavka ([a-z][^|#\n]*)", text.replace("\\\n", ""), re.MULTILINE)
    assert len(lines) > 50
    for line in lines:
        command, words = cli, line.split()
        while isinstance(command, click.Group) and words and not words[0].startswith("-"):
            command = command.get_command(click.Context(command), words.pop(0))
        assert command is not None, line
        known = {name for each in command.params for name in (*each.opts, *each.secondary_opts)}
        assert set(re.findall(r" (--[\w.-]+)", line)) <= {*known, "--help"}, line


def test_expectations_refer_to_existing_blocks() -> None:
    for section, expected in EXPECTED.items():
        named = {*expected.by_hand, *expected.until_ctrl_c, *expected.shows, *expected.not_run}
        named |= expected.exit_codes.keys()
        assert named <= COMMANDS[section], section


def test_the_index_lists_every_page() -> None:
    index = ROOT / "docs/README.md"
    listed = {index.parent / path for path in re.findall(r"\]\((.+?)\)", index.read_text())}
    assert set(index.parent.rglob("*.md")) - listed == {index}


def test_reference_is_current() -> None:
    pages = reference.pages()
    outdated = [path.name for path in pages if path.read_text(encoding="utf-8") != pages[path]]
    assert not outdated, f"run {reference.COMMAND}"


def test_a_setting_without_a_subject_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    options = {"log.novelty": reference.BROKER_OPTIONS["log.dirs"]}
    monkeypatch.setattr(reference, "BROKER_OPTIONS", options)
    with pytest.raises(LookupError, match=r"log\.novelty has no subject"):
        list(reference.settings())


each_page = pytest.mark.parametrize(
    "page",
    [
        *PAGES,
        ROOT / "CHANGELOG.md",
        ROOT / "SECURITY.md",
        ROOT / "bench/RESULTS.md",
    ],
    ids=lambda page: str(page.relative_to(ROOT)),
)


@each_page
def test_links_resolve(page: Path) -> None:
    for path, anchor in re.findall(r"\]\((?!https?:)([^)#]*)#?([^)]*)\)", page.read_text()):
        target = page.parent / path if path else page
        assert target.exists(), path
        assert not anchor or anchor in anchors(target), f"{path}#{anchor}"


@each_page
def test_source_paths_exist(page: Path) -> None:
    """Paths start at the root, or in the first column of a table at the header's directory."""
    top = "bench|broker|config|docs|examples|kavka|management|protocol|replication|storage|tests"
    text = page.read_text()
    paths = re.findall(rf"`((?:{top})/[a-z0-9_/.]*)`", text)
    tables = re.findall(r"^\| (?:Directory in|In) `(.+?)` .*\n((?:\|.*\n)+)", text, re.MULTILINE)
    for directory, rows in tables:
        first_column = " ".join(row.split("|")[1] for row in rows.splitlines())
        paths += [directory + name for name in re.findall(r"`(.+?)`", first_column)]
    assert [path for path in paths if not (ROOT / path).exists()] == []
