"""A key that was appended to a key file without a final newline."""

import base64

import pytest

from kavka.config.option import ConfigError
from kavka.storage.encryption.source import parse
from tests.support import cli
from tests.support.broker_process import running_broker

LOCATION = "log.encryption.key.location"
OLD, NEW = (base64.b64encode(bytes(range(start, start + 32))).decode() for start in (0, 100))


def ids(text, warn=None):
    return [key.id for key in parse(text.encode(), LOCATION, "keys", warn)]


@pytest.mark.parametrize("second", [NEW, NEW.rstrip("="), "ab" * 32, f"{NEW}{NEW}  # two more"])
@pytest.mark.parametrize("separator", ["", " ", ",", ", ", "\t", ";"])
def test_a_second_key_is_an_error_or_a_warning(separator, second):
    text = f"# keys\n{OLD}{separator}{second}\n"
    with pytest.raises(ConfigError, match="Line 2 of keys has more than one key") as caught:
        ids(text)
    warnings = []
    assert ids(text, warnings.append) == ids(OLD)
    assert len(warnings) == 1
    assert OLD[:8] not in f"{caught.value}{warnings}"


@pytest.mark.parametrize(
    "rest", [" # 2024", f" # replaces {NEW}", ",", " made by Alice in May", " # twenty characters"]
)
def test_other_text_may_follow_a_key(rest):
    assert ids(OLD + rest) == ids(OLD)


@pytest.mark.parametrize("line", [f"={OLD}", f'"{OLD}"', OLD.rstrip("="), f"{OLD}=="])
def test_stray_padding_and_quotes_are_ignored(line):
    assert ids(line, warn=lambda message: None) == ids(OLD)  # as at a start


def test_a_rotation_is_rejected_while_the_data_still_opens(tmp_path):
    keys, data = tmp_path / "keys", tmp_path / "data"
    keys.write_text(OLD)
    settings = {"log.encryption.enable": "true", LOCATION: str(keys)}

    def alter(broker, setting):
        return cli.kavka(broker, "configs alter --broker 1", "--add-config", setting)

    with running_broker(data, settings) as broker:
        assert cli.kavka(broker, "produce orders --value one").returncode == 0
        assert alter(broker, f"{LOCATION}={keys}").returncode == 0
        keys.write_text(f"{OLD}{NEW}\n")
        assert "more than one key" in alter(broker, f"{LOCATION}={keys}").stderr
        assert alter(broker, "log.cleaner.threads=2").returncode == 0

    encrypt = ("encrypt", "--encryption-keys", str(keys), str(data))
    rejected = cli.run(*encrypt)
    assert rejected.returncode and "more than one key" in rejected.stderr
    checked = cli.run("check", "--deep", "--encryption-keys", str(keys), str(data))
    assert checked.returncode == 0 and "only the first is used" in checked.stderr
    broker.log_path.unlink()
    with running_broker(data, settings) as broker:
        assert "only the first is used" in broker.log()
        read = cli.kavka(broker, "consume orders --from-beginning --max-messages 1")
        assert read.stdout == "one\n"
    assert cli.run(*encrypt, "--decrypt").returncode == 0

    keys.write_text(f"{OLD}\n{NEW}\n")
    assert cli.run(*encrypt).returncode == 0
    keys.write_text(NEW)
    assert cli.run("check", "--deep", "--encryption-keys", str(keys), str(data)).returncode == 0
