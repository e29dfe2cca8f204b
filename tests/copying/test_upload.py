"""The manual's upload of a backup, with rclone."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from kavka.client.copy.model import CopyError
from kavka.client.copy.restore import Choice
from kavka.client.copy.store import Store
from tests.copying.helpers import backup, copy, create, producer, read, restorable, send
from tests.manual.blocks import ROOT, blocks
from tests.support.broker_process import BrokerProcess, freeze, wait_for
from tests.support.prerequisites import needs_programs

pytestmark = needs_programs("rclone")


def nightly_job() -> str:
    [job] = [b.text for b in blocks(ROOT / "docs/copy.md", "sh") if b.name == "#!/bin/sh"]
    return job


def with_remote(directory: Path) -> dict[str, str]:
    return os.environ | {
        "RCLONE_CONFIG": os.devnull,
        "RCLONE_CONFIG_REMOTE_TYPE": "alias",
        "RCLONE_CONFIG_REMOTE_REMOTE": str(directory / "remote"),
    }


def pauses(directory: Path) -> Iterator[None]:
    """Run the upload, and stop it again and again, which leaves the files as a kill would."""
    job = nightly_job().replace("$backup", "backup")
    commands = re.findall(r"^(rclone .*) \|\| exit$", job, re.M)
    assert commands
    environment = with_remote(directory) | {"RCLONE_BWLIMIT": "8M"}
    for command in commands:
        with subprocess.Popen(shlex.split(command), cwd=directory, env=environment) as process:
            try:
                while True:
                    is_frozen = freeze(process)
                    yield
                    if not is_frozen:
                        break
                    os.kill(process.pid, signal.SIGCONT)
                    time.sleep(0.0002)
            finally:
                process.kill()
        assert process.returncode == 0


def sizes(directory: Path) -> dict[Path, int]:
    return {p.relative_to(directory): p.stat().st_size for p in directory.rglob("*") if p.is_file()}


def restored(remote: Path, scratch: Path) -> set[tuple[object, ...]]:
    shutil.rmtree(scratch, ignore_errors=True)
    shutil.copytree(remote, scratch)
    with suppress(CopyError):
        Store(scratch)
        return restorable(scratch, Choice())
    with pytest.raises(CopyError, match=r"Copy manifest\.spare\.json over it"):
        restorable(scratch, Choice())
    shutil.copy(scratch / "manifest.spare.json", scratch / "manifest.json")
    return restorable(scratch, Choice())


@pytest.mark.long
def test_an_upload_can_be_killed_at_any_point(
    new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    def night() -> set[tuple[object, ...]]:
        send(producer(new), topic, range(60), value=os.urandom(100_000))
        send(producer(new), topic, [0], key="last")
        wait_for("compaction", lambda: len(read(new, topic)) <= 13)
        copy(new, local, "--topic", topic)
        backup("prune", local, "--keep-last", "1")
        return restorable(local, Choice())

    local, remote = tmp_path / "backup", tmp_path / "remote/backup"
    create(new, topic, "cleanup.policy=compact", "segment.ms=1", "min.cleanable.dirty.ratio=0")
    send(producer(new), topic, [0], key="lasting")
    states = [night()]
    list(pauses(tmp_path))
    first, seen = sizes(remote), []
    for is_killed in (True, False):
        states += [night(), night()][1:]
        before = sizes(remote)
        for _ in pauses(tmp_path):
            if (current := sizes(remote)) not in seen:
                seen.append(current)
                assert restored(remote, tmp_path / "scratch") in states
            if is_killed and current != before:
                break
    assert sizes(remote) == sizes(local)
    assert len(seen) > 3 and not any(each.suffix == ".log" for each in first.keys() & seen[-1])


def test_a_manifest_of_the_same_size_is_uploaded(tmp_path: Path) -> None:
    """Some remotes, such as plain WebDAV, keep no times."""
    manifest = tmp_path / "backup/manifest.json"
    manifest.parent.mkdir()
    for text in ("old", "new"):
        manifest.write_text(text)
        os.utime(manifest, (1e9, 1e9))
        list(pauses(tmp_path))
    assert (tmp_path / "remote/backup/manifest.json").read_text() == "new"


@pytest.mark.long
def test_the_job_of_an_empty_replacement_keeps_the_uploaded_backup(
    old: BrokerProcess, new: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    def night(broker: BrokerProcess) -> subprocess.CompletedProcess[str]:
        job = (
            nightly_job()
            .replace("/etc/kavka", ".")
            .replace("/var/lib/kavka-backup", "./backup")
            .replace("kafka.example.org:9093 --from-config admin.properties", broker.bootstrap)
            .replace("--secrets-key backup.key", "")
        )
        script = f'kavka() {{ {shlex.quote(sys.executable)} -m kavka "$@"; }}\n{job}'
        return subprocess.run(
            ["sh", "-c", script],
            cwd=tmp_path,
            env=with_remote(tmp_path),
            capture_output=True,
            text=True,
        )

    create(old, topic)
    send(producer(old), topic, range(10))
    assert night(old).returncode == 0
    uploaded = restored(tmp_path / "remote/backup", tmp_path / "scratch")
    shutil.rmtree(tmp_path / "backup")
    done = night(new)
    assert restored(tmp_path / "remote/backup", tmp_path / "scratch") == uploaded
    assert done.returncode == 1 and "backup of another cluster" in done.stderr
