"""The examples that commands declare, and the errors that show them."""

import shlex
import subprocess
import sys
from pathlib import Path

import click
import pytest

from kavka.cli.connection import ConnectionOptions
from kavka.cli.main import cli, execute
from kavka.cli.script_mode import as_script
from kavka.cli.syntax.grammar import translate
from kavka.cli.syntax.help_pages import examples_of
from tests.support.cli import run

COMMANDS = {name: cli.get_command(None, name) for name in cli.list_commands(None)}
EXAMPLES = [each for name, command in COMMANDS.items() for each in examples_of(command, name)]
GUESSES = """
tail t                                 consume TOPIC
health                                 doctor
status                                 doctor
topics purge t                         records delete TOPIC --before-time
backup create                          copy --from localhost:9092 --to ./backup
backup restore b                       copy --from ./backup
consume t --print-key                  consume TOPIC --print-keys
acls add --user a --topic t            acls add --allow-principal
-L -b host:9092                        cluster info
-C -t t                                consume TOPIC
-P -t t                                produce TOPIC
-b host:9092 -G g t                    consume TOPIC -g GROUP
consume t -e                           consume TOPIC --from-beginning --timeout-ms
consume t -c 5                         consume TOPIC --from-beginning -n
consume t -o -5                        records find TOPIC --newest
consume t -p 0 -o -5                   records find TOPIC --newest
consume t -p 0 -o end                  consume TOPIC
consume t -o beginning                 consume TOPIC --from-beginning
consume t -f %s                        consume TOPIC --print-keys
consume t --tail 5                     records find TOPIC --newest
consume t --since 1h                   records find TOPIC --since
produce t -K:                          produce TOPIC --property parse.key=true
produce t hi                           produce TOPIC --value
produce t --file f                     produce TOPIC < lines.txt
send t hi                              produce TOPIC --value
lag                                    groups describe GROUP
groups offsets g                       groups describe GROUP
groups rm g                            groups delete GROUP
group offset-delete g                  groups delete-offsets
reset offset g                         groups reset-offsets
groups reset-offsets g --to end        groups reset-offsets GROUP -t TOPIC --to-latest
topic trim-prefix t                    records delete TOPIC -p 0 --before-offset
topic describe t -c                    configs describe -t TOPIC --all
topics set-config t                    configs alter -t TOPIC --add-config
topics alter t --replication-factor 3  cluster replicate
topics --alter --topic t --config a=b  topics alter TOPIC --config
topics --list --zookeeper z:2181       topics list -b HOST:9092
topics inspect t                       topics describe TOPIC
topics desc t                          topics describe TOPIC
topics count t                         records offsets TOPIC
topics create                          topics create TOPIC
cluster config get                     configs describe --entity-type brokers
kafka-consumer-groups.sh --describe    groups describe GROUP
kafka-topics.sh --create --topic t     topics create TOPIC
ps                                     topics list
rm t                                   topics delete TOPIC
run                                    serve
serve -d                               instance create
clone topic a b                        copy --from HOST:9092 --to HOST:9092 -t TOPIC --as
users rm a                             users delete NAME
certs create                           certs generate
disk usage                             capacity show
-v                                     --version
"""


class Connected(Exception):
    """A command accepted its arguments."""


@pytest.fixture(autouse=True)
def no_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def connect(*arguments: object, **options: object) -> None:
        raise Connected

    monkeypatch.setattr(ConnectionOptions, "run", connect)
    monkeypatch.chdir(tmp_path)
    Path("FILE").touch()


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda each: each.line)
def test_an_example_is_in_the_help_and_parses(example) -> None:
    typed = shlex.split(example.line.partition("<")[0])
    assert f"kavka {example.line}  # {example.task}\n" in run(typed[0], "-h").stdout
    command, words = cli, translate(click.Context(cli), typed)
    while isinstance(command, click.Group):
        command = command.get_command(None, words.pop(0))
    command.make_context("kavka", words)
    # These check which options go together only when they run.
    if typed[0] in ("topics", "groups", "consume", "records", "acls", "elect", "configs"):
        try:
            assert run(*typed).returncode == 0
        except Connected:
            return


def test_the_list_of_commands_has_no_examples() -> None:
    assert "#" not in run("--help").stdout


def test_no_declared_line_is_dropped() -> None:
    declared = [each.help.partition("\f")[2].splitlines()[1:] for each in COMMANDS.values()]
    assert len([each for lines in declared for each in lines if each.strip()]) == len(EXAMPLES) > 50


@pytest.mark.parametrize("row", GUESSES.strip().splitlines())
def test_a_guess_shows_a_command_and_runs_none(row: str) -> None:
    guess, _, meant = row.partition("  ")
    done = run(*guess.split())
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (2, "", 1)
    assert f": kavka {meant.strip()}" in done.stderr


@pytest.mark.parametrize(
    "guess",
    [
        "topics list --force",
        "topics describe t --yes",
        "topics undelete t",
        "topics compact t",
        "groups reset-offsets g -t t --to-latest --dryrun",
        "delete record t 5",
    ],
)
def test_no_example_destroys_more_than_the_guess_asked_for(guess: str) -> None:
    done = run(*guess.split())
    assert done.returncode == 2
    assert not any(each in done.stderr for each in ("--execute", "topics delete", "retention.ms="))


@pytest.mark.parametrize("word", ["frobnicate", "", "主题", "(*", "--"])
def test_a_word_without_a_match_shows_no_example(word: str) -> None:
    done = run("--nothing", word)
    assert done.returncode == 2 and done.stderr.endswith("(see kavka --help)\n")


def test_a_terminal_gets_the_lines_in_the_manual(capsys, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    assert execute(["tail", "payments"]) == 2
    manual = (Path(__file__).parents[3] / "docs/tools.md").read_text()
    assert f"```text\n{capsys.readouterr().err}```" in manual


def test_a_terminal_is_told_that_a_search_shows_only_defaults(capsys, monkeypatch) -> None:
    assert execute(["config", "get", "log.retention.hours"]) == 0
    assert not capsys.readouterr().err
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    assert execute(["config", "get", "log.retention.hours"]) == 0
    assert "kavka configs describe" in capsys.readouterr().err


def test_scripts_show_no_examples() -> None:
    with as_script():
        assert "TOPIC  #" not in run("topics", "--help").stdout
        done = run("topics", "--alter", "--topic", "t", "--config", "a=b")
    assert done.stderr.endswith('be used with option "--alter" (see kavka topics --help)\n')


def test_a_correct_command_does_not_load_the_search() -> None:
    code = (
        "import sys; from kavka.cli.main import execute; execute(['serve', '--help']); "
        "print([m for m in sys.modules if m.startswith(('kavka.cli.commands.', 'kavka.cli.hi'))])"
    )
    out = subprocess.check_output([sys.executable, "-c", code], text=True)
    assert out.endswith("['kavka.cli.commands.serve']\n")
