"""``kavka groups --reset-offsets`` changes offsets or fails, on a real broker."""

from pathlib import Path

from tests.support.broker_process import BrokerProcess
from tests.support.cli import kavka


def test_a_reset_takes_effect_or_fails(broker: BrokerProcess, topic: str, tmp_path: Path) -> None:
    kavka(broker, "topics", "--create", "--topic", topic, "--partitions", "1")
    file = tmp_path / "offsets.csv"
    reset = ("groups", "--reset-offsets", "--group", topic)
    from_file = (*reset, "--from-file", str(file), "--execute")

    file.write_text(f"other,{topic},0,0\n")
    assert kavka(broker, *from_file).returncode == 1
    nothing = kavka(broker, *reset, "--all-topics", "--to-earliest", "--execute")
    assert nothing.returncode == 1 and "nothing to reset" in nothing.stderr

    file.write_text(f"Topic;Partition;Offset\r\n{topic};0;0\r\n", "utf-8-sig")
    assert kavka(broker, *from_file).returncode == 0
    exported = kavka(broker, *reset, "--all-topics", "--to-current", "--export")
    assert exported.stdout.replace('"', "") == f"{topic},0,0\n"


def test_a_file_resets_all_chosen_groups_or_none(
    broker: BrokerProcess, topic: str, tmp_path: Path
) -> None:
    kavka(broker, "topics", "--create", "--topic", topic, "--partitions", "1")
    first, second = f"{topic}-a", f"{topic}-b"
    file = tmp_path / "offsets.csv"
    file.write_text(f"{first},{topic},0,0\n{second},{topic},0,0\n")
    reset = f"groups reset-offsets --from-file {file} --execute"

    misspelt = kavka(broker, reset, "--group", first, "--group", "misspelt")
    assert misspelt.returncode == 1 and "Check the spelling" in misspelt.stderr
    assert first not in kavka(broker, "groups list").stdout
    kavka(broker, reset, "--group", first).check_returncode()

    unknown = kavka(broker, reset, "--all-groups")
    assert unknown.returncode == 1 and second in unknown.stderr
    kavka(broker, reset, "--group", second).check_returncode()
    kavka(broker, reset, "--all-groups").check_returncode()
