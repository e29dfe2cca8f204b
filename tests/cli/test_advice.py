"""Commands that Kavka prints for pasting, as a shell reads them."""

import shlex
from pathlib import Path

from tests.support.broker_process import BrokerProcess
from tests.support.cli import kavka, run


def pasted(text: str, start: str, end: str = "\n") -> list[str]:
    """Return the arguments of the printed command that begins with ``start``."""
    return shlex.split(text[text.index(start) :].partition(end)[0])[1:]


def test_certs_generate_quotes_its_directory(tmp_path: Path) -> None:
    directory = tmp_path / "Bob's $certs"
    done = run("certs", "generate", "--dir", str(directory))
    _, _, path = pasted(done.stdout, "kavka serve", ", or")
    assert Path(path).parent == directory


def test_doctor_is_advised_with_the_same_connection(closed_address: str, tmp_path: Path) -> None:
    file = tmp_path / "my client.properties"
    file.touch()
    connection = ["--bootstrap-server", closed_address, "--command-config", str(file)]
    done = run("topics", "list", *connection)
    assert pasted(done.stderr, "kavka doctor") == ["doctor", *connection]


def test_a_restores_advice_acts_on_the_target(broker: BrokerProcess, tmp_path: Path) -> None:
    file = tmp_path / "my client.properties"
    file.touch()
    backup = str(tmp_path / "backup")
    kavka(broker, "topics create small -c retention.bytes=1").check_returncode()
    kavka(broker, "produce small", stdin="record\n").check_returncode()
    run("copy", "--from", broker.bootstrap, "--to", backup).check_returncode()
    target = ["--to", broker.bootstrap, "--to-config", str(file)]
    done = run("copy", "--from", backup, *target, "--topic=small", "--as=restored")

    advice = pasted(done.stdout, "kavka configs")
    assert advice[-4:] == ["--bootstrap-server", broker.bootstrap, "--command-config", str(file)]
    run(*advice).check_returncode()
    assert "retention.bytes=1" in kavka(broker, "topics describe restored").stdout
