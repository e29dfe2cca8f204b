"""The manual's recipes that write to an existing file leave its content intact."""

import re
import subprocess

import pytest

from kavka.config.properties import parse
from tests.manual.blocks import PAGES, ROOT, blocks
from tests.support.cli import run
from tests.support.prerequisites import needs_programs

# A command with its target, and with its here-document, if any.
APPENDING = re.compile(r"^(.*?(?:>>|\btee -a) *)(\S+)(.*<<'END'\n(?:.*\n)*?END$|.*)", re.MULTILINE)
RECIPES = {
    f"{page.relative_to(ROOT)}:{block.line}:{number}": found
    for page in PAGES
    for block in blocks(page, "sh")
    for number, found in enumerate(APPENDING.findall(block.text))
}

pytestmark = needs_programs("openssl")


def shell(commands, directory):
    return subprocess.run(["bash", "-c", commands], cwd=directory, capture_output=True, text=True)


def test_the_recipes_are_found():
    assert len(RECIPES) >= 7


@pytest.fixture(scope="module")
def certs(tmp_path_factory):
    directory = tmp_path_factory.mktemp("certs")
    assert run("certs", "generate", "--dir", str(directory)).returncode == 0
    return directory


@pytest.mark.parametrize("name", ["server.tls.properties", "client.keystore.properties"])
@pytest.mark.parametrize("ending", ["", "\n", "\r\n", "\\\n"])
def test_generated_settings_can_be_appended_to_any_last_line(certs, name, ending):
    generated = (certs / name).read_text()
    first, *added = parse(f"log.dirs=/var/lib/kavka{ending}{generated}")
    assert first.value == "/var/lib/kavka"
    assert [each.name for each in added] == [each.name for each in parse(generated)]


@pytest.mark.parametrize("ending", ["", "\n"], ids=["without a final newline", "with one"])
@pytest.mark.parametrize("place", RECIPES)
def test_appending_keeps_the_last_line(tmp_path, certs, place, ending):
    (tmp_path / "certs").symlink_to(certs)
    (tmp_path / "target").write_text(f"log.dirs=/var/lib/kavka{ending}")
    before, _, after = RECIPES[place]
    done = shell(f"{before}target{after}", tmp_path)
    assert done.returncode == 0, done.stderr
    first, *added = (tmp_path / "target").read_text().splitlines()
    assert first == "log.dirs=/var/lib/kavka"
    assert any(added)


def test_repeating_the_creation_of_the_key_file_keeps_the_key(tmp_path):
    recipe = blocks(ROOT / "docs/encryption.md", "sh")[0].text
    path = tmp_path / "encryption.keys"
    assert shell(recipe, tmp_path).stderr == ""
    key = path.read_text()
    assert (len(key), path.stat().st_mode & 0o777) == (45, 0o600)
    repeated = shell(recipe, tmp_path)
    assert path.read_text() == key
    assert "encryption.keys" in repeated.stderr
