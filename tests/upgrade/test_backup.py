"""The backups of released versions are checked, continued and restored whole."""

import pytest

from tests.support import cli
from tests.support.broker_process import running_broker
from tests.upgrade import archives, backup, checks
from tests.upgrade.sample import read


def must(line: str) -> None:
    done = cli.run(*line.split())
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("is_continued", [False, True], ids=["as written", "continued"])
@pytest.mark.parametrize("version", archives.versions("backup"))
def test_a_backup_is_restored_whole(version, is_continued, tmp_path):
    archives.unpack(f"backup-{version}", tmp_path)
    directory, notes = tmp_path / "backup", backup.NOTES
    must(f"backup check {directory}")
    if is_continued:
        with running_broker(tmp_path / "data", backup.SETTINGS) as source:
            checks.write({"bootstrap.servers": source.bootstrap}, "notes")
            must(f"copy --from {source.bootstrap} --to {directory} --fail-on-loss")
        notes = [*notes, b"new"]
    with running_broker(tmp_path / "restored", backup.SETTINGS) as target:
        must(f"copy --from {directory} --to {target.bootstrap} --fail-on-loss")
        address = {"bootstrap.servers": target.bootstrap}
        assert [each.value() for each in read(address, "notes")] == notes
        checks.require_records(address)
        checks.require_configs_and_offsets(address)
        checks.require_acl(address)
        checks.continue_transactions(address)
