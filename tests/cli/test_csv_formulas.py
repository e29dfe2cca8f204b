"""The CSV files of a real broker start no formula, in LibreOffice too, and can be read back."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support import cli
from tests.support.broker_process import free_port, running_broker
from tests.support.browser import Browser
from tests.support.spreadsheets import formulas

TEXTS = [
    "=1+1",
    "'=1+1",
    "a;=2+2;",
    "a;'=2+2;",
    "b\t=3+3\t",
    "c, d\n=4+4;",
    "c\r=4+4;",
    'e, f;"=5+5";',
    '{"note": "g;=6+6;"}',
    "\0=7+7",
    "h;\0=8+8;",
    "1\n-2",
]
GROUPS = ["billing", *(each for each in TEXTS if "\0" not in each)]
TOPIC = "-notes"


def must(broker, *words) -> str:
    done = cli.kavka(broker, *map(str, words))
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    console = {"management.listener": f"127.0.0.1:{free_port()}"}
    with running_broker(tmp_path_factory.mktemp("data"), console) as broker:
        yield broker


@pytest.fixture(scope="module")
def files(broker, tmp_path_factory) -> list[Path]:
    directory = tmp_path_factory.mktemp("files")
    records, client = directory / "records.jsonl", directory / "client.properties"
    lines = (json.dumps({"key": e, "value": e, "headers": [[e, e]]}) + "\n" for e in TEXTS)
    records.write_text("".join(lines))
    client.write_text("client.id=j;=9+9;\n")
    create = ("topics", "create", f"--topic={TOPIC}", "--partitions=1")
    must(broker, *create, "--command-config", client)
    must(broker, "import", f"--topic={TOPIC}", "--input", records)
    export = ("export", f"--topic={TOPIC}", "--format=csv", f"--output={directory / 'export.csv'}")
    assert cli.run(*export, "--console", broker.console).returncode == 0
    downloads = {
        "download.csv": f"/topics/{TOPIC}/messages:download?format=csv",
        "audit.csv": "/api/v1/audit.csv",
    }
    for name, path in downloads.items():
        text = Browser(broker.console).get(path).text
        assert "=9+9" in text or "=2+2" in text
        (directory / name).write_bytes(text.encode())
    for offset, group in enumerate(GROUPS):
        reset = ("groups", "reset-offsets", f"--group={group}", f"--topic={TOPIC}")
        must(broker, *reset, f"--to-offset={offset}", "--execute")
    (directory / "offsets.csv").write_bytes(offsets(broker).encode())
    return sorted(directory.glob("*.csv"))


def offsets(broker) -> str:
    reset = ("groups", "reset-offsets", "--all-groups", "--all-topics", "--to-current")
    return must(broker, *reset, "--export", "--dry-run")


def test_no_cell_starts_a_formula(files):
    assert len(files) == 4
    for file in files:
        assert formulas(file.read_bytes().decode()) == [], file.name


def test_exported_offsets_are_read_back(broker, files):
    before = offsets(broker)
    assert 'billing,"\'-notes",0,0' in before
    reset = ("groups", "reset-offsets", "--all-groups", "--execute")
    must(broker, *reset, "--all-topics", "--to-latest")
    assert offsets(broker) != before
    must(broker, *reset, "--from-file", files[-1])
    assert offsets(broker) == before


def test_offsets_without_escapes_are_read(broker, files, tmp_path):
    (tmp_path / "offsets.csv").write_text(f'"a;=2+2;",{TOPIC},0,1\n')
    reset = ("groups", "reset-offsets", "--group=a;=2+2;", "--dry-run")
    shown = must(broker, *reset, "--from-file", tmp_path / "offsets.csv")
    assert shown.split()[-4:] == ["a;=2+2;", TOPIC, "0", "1"]


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("soffice"), reason="needs LibreOffice Calc")
@pytest.mark.parametrize("separators", [",", ";", "\t", ",;\t"])
def test_libreoffice_finds_no_formula(separators, files, tmp_path):
    control = tmp_path / "control.csv"
    control.write_text("=1+1\n")
    codes = "/".join(str(ord(each)) for each in separators)
    profile = f"-env:UserInstallation={(files[0].parent / 'profile').as_uri()}"
    command = ["soffice", profile, "--headless", f"--infilter=CSV:{codes},34,76"]
    subprocess.run([*command, "--convert-to", "fods", control, *files], cwd=tmp_path, check=True)
    found = {
        each.stem: re.findall(r'table:formula="([^"]*)"', each.read_text())
        for each in tmp_path.glob("*.fods")
    }
    assert found == {"control": ["of:=1+1"]} | {each.stem: [] for each in files}
