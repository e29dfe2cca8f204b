"""``kavka NOUN VERB [NAME]``, the help, and the variable that names the cluster."""

from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from kavka.cli.connection import ConnectionOptions
from kavka.cli.main import cli
from kavka.cli.script_mode import as_script
from kavka.cli.syntax import help_pages
from kavka.cli.syntax.grammar import translate
from tests.support.cli import run


def translated(line: str) -> str:
    return " ".join(translate(click.Context(cli), line.split()))


def commands(command: click.Command = cli, path: str = "") -> Iterator[tuple[str, click.Command]]:
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from commands(command.get_command(context, name), f"{path} {name}".lstrip())


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("topic ls -o json", "topics --list --json"),
        ("topics create -p3 delete", "topics --create --topic=delete --partitions 3"),
        ("topics create -- -b", "topics --create --topic=-b --"),
        ("-b a,[::1],c:1 get topics", "topics --list --bootstrap-server a:9092,[::1]:9092,c:1"),
        ("transactions -b a:1 list", "transactions list --bootstrap-server a:1"),
        ("delete consumer-group a b", "groups --delete --group=a --group=b"),
        ("groups describe g --state -o json", "groups --describe --group=g --state --json"),
        ("topic consume t -o start", "consume --topic=t --from-beginning"),
        ("topic consume t", "consume --topic=t --from-beginning"),
        ("topic consume t -p0 -o5", "consume --topic=t --partition 0 --offset 5"),
        ("export t -o json", "export --topic=t --output json"),
        ("configs alter -t t --set a=1", "configs --alter --topic t --add-config a=1"),
        ("topic alter-config --set a=1 t", "configs --alter --topic t --add-config a=1"),
        ("groups delete offsets", "groups --delete --group=offsets"),
        ("start --port 1", "serve --port 1"),
        ("topics delete -t a.b", r"topics --delete --topic a\.b"),
        ("topics --alter -ta.b", r"topics --alter --topic a\.b"),
        ("topics delete --topic a.b", "topics --delete --topic a.b"),
        ("topics create -t a.b", "topics --create --topic a.b"),
        ("users --list", "users list"),
        ("instances describe a", "instance show a"),
        ("help topic", "topics --help"),
        ("version", "--version"),
        ("groups -b a:1", "groups --list --bootstrap-server a:1"),
        ("cluster describe", "cluster info"),
        ("get brokers", "cluster info"),
        ("node ls -o json", "cluster info --json"),
        ("security acl list", "acls --list"),
        ("topic produce t -k a", "produce --topic=t --key a"),
        ("consume t --print-keys", "consume --topic=t --formatter-property=print.key=true"),
    ],
)
def test_translation(line: str, meant: str) -> None:
    assert translated(line) == meant


@pytest.mark.parametrize(
    "line",
    [
        "configs alter",
        "configs describe retention --topics",
        "topics anything --help",
        "groups --delete --group a b",
        "groups --delete list",
        "consume --topic a b",
        "consume --topic -oend --group -orders:v1",
        "serve --conf -c",
        "transactions --bootstrap-server list list",
        "users set -- -b",
    ],
)
def test_other_lines_are_unchanged(line: str) -> None:
    assert translated(line) == line


def test_no_option_or_value_is_translated() -> None:
    for path, command in commands():
        for option in (each for each in command.params if isinstance(each, click.Option)):
            values = [""] if option.is_flag else [" delete", "=-b"]
            if not option.is_flag and not isinstance(option.flag_value, str):
                values.append(" -b")
            for line in (f"{path} {n}{value}".strip() for n in option.opts for value in values):
                assert translated(line) == line


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("topcs list", "kavka topics list"),
        ("topics craete a", "kavka topics create"),
        ("topics delet a", "Choose from: list,"),
        ("topics deletes a", "Choose from: list,"),
        ("groups delete-offset g", "Choose from: list,"),
        ("users create a", "kavka users set"),
        ("group seek g --to start", "kavka groups reset-offsets GROUP"),
        ("topic add-partitions a -n 2", "kavka topics alter TOPIC --partitions"),
        ("delete broker 1", "extra argument"),
        ("security delete topic a", "No such command 'security'"),
        ("topics delete .*", "For a pattern, use --topic"),
        ("groups delete offsets g -b 127.0.0.1:1", "or with the verb delete-offsets"),
        ("delete group offset g -b 127.0.0.1:1", "or with the verb delete-offsets"),
        ("produce t -k a --property parse.key=true", "used with parse.key=true"),
        ("topic consume t -o -1", "kavka records find TOPIC --newest"),
        ("topic consume t -o :end", "--timeout-ms"),
        ("topic describe t -p", "kavka records offsets TOPIC"),
        ("produce t -H a", "NAME:VALUE"),
        ("consume t --exit", "--timeout-ms"),
        ("users set a --password=b", "--password-file"),
        ("serve --ephemeral --data-dir a", "--data-dir cannot be used"),
        ("topics delete a b", "extra argument"),
        ("serve --port 1 --set listeners=PLAINTEXT://127.0.0.1:2", "--port cannot be used"),
        ("users list -b 127.0.0.1:1 --config a", "can't be used with"),
        ("users list --command-config a", "requires --bootstrap-server"),
    ],
)
def test_usage_errors(line: str, said: str) -> None:
    done = run(*line.split())
    assert done.returncode == 2 and said in done.stderr


def test_data_dir_overrides_the_setting(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    started = []
    monkeypatch.setattr("kavka.cli.commands.serve.run", started.append)
    monkeypatch.setattr("gc.disable", lambda: None)
    monkeypatch.setenv("KAVKA_CFG_LOG_DIRS", str(tmp_path / "other"))
    assert run("serve", "--data-dir", str(tmp_path)).returncode == 0
    assert [Path(each) for each in started[0].log_dirs] == [tmp_path]
    assert "must not be empty" in run("serve", "--data-dir", "").stderr


def test_help_lists_every_command_with_its_whole_summary() -> None:
    for path, command in list(commands())[1:]:
        *parent, name = path.split()
        shown = "".join(run("help", *parent).stdout.split())
        assert command.hidden or name + "".join(command.get_short_help_str(1000).split()) in shown


def test_a_command_without_a_section_is_listed() -> None:
    formatter = click.HelpFormatter()
    help_pages.write_sections(formatter, {"new": click.Command("new", help="Do it.")})
    assert formatter.getvalue() == "Other commands:\n  new  Do it.\n"


def test_scripts_have_no_grammar() -> None:
    assert "Examples" in run("topics", "--help").stdout
    with as_script():
        assert "Examples" not in run("topics", "--help").stdout
        assert "--key TEXT" not in run("produce", "--help").stdout
        assert "No such option" in run("topics", "-t", "a").stderr


def test_rank_of_the_variable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def host(option: str | None, properties: str) -> str:
        (tmp_path / "file").write_text(properties)
        return ConnectionOptions(option, str(tmp_path / "file"), {}).settings().servers[0][0]

    monkeypatch.setenv("KAVKA_BOOTSTRAP_SERVER", "variable")
    assert host(None, "client.id=a") == "variable"
    assert host(None, "bootstrap.servers=file:1") == "file"
    assert host("option:1", "bootstrap.servers=file:1") == "option"
    with as_script():
        assert host(None, "") == "127.0.0.1"
