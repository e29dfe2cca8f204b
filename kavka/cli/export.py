"""``kavka export``: the records of a topic in a file, which the console writes as a task."""

from pathlib import Path
from typing import TYPE_CHECKING

import click

from kavka.cli.asking import JSON, milliseconds, one_of, refuse
from kavka.cli.console import Console, Lost, at_console
from kavka.cli.downloads import OUTPUT, OVERWRITE, new_file, save
from kavka.cli.showing import clean, print_json
from kavka.cli.tasks import finished, path_of

if TYPE_CHECKING:
    from kavka.management.api.tasks import TaskShown


@click.command()
@click.option("--topic", metavar="TOPIC", help="What to export.")
@click.option("--task", "begun", metavar="ID", help="Or download an export that was begun before.")
@OUTPUT
@OVERWRITE
@click.option("--format", "form", metavar="FORMAT", help="jsonl (the default), csv or segments.")
@click.option("--partition", "partitions", type=int, multiple=True, metavar="P", help="These only.")
@click.option("--since", metavar="TIME", help="Not older than 2020-09-13T12:26:40 (UTC), or ms.")
@click.option("--until", metavar="TIME", help="Not younger.")
@click.option("--committed", is_flag=True, help="Not of aborted transactions.")
@click.option("--keep", is_flag=True, help="Leave the task and its file at the broker afterwards.")
@JSON
@at_console
def export(
    console: Console,
    topic: str | None,
    begun: str | None,
    output: Path,
    overwrite: bool,
    form: str | None,
    partitions: tuple[int, ...],
    since: str | None,
    until: str | None,
    committed: bool,
    keep: bool,
    as_json: bool,
) -> int:
    """Write the records of a topic to a file.

    A broker writes it first, and goes on with that when this command is interrupted. Its copy is
    deleted after the download, but not with --keep or --task.
    """
    from kavka.management.api.tasks import TaskShown
    from kavka.management.http.signature import segment

    one_of({"topic": topic is not None, "task": begun is not None}, "Give --topic or --task")
    if begun is not None:
        chosen = {"format": form, "partition": partitions, "since": since, "until": until}
        refuse("task", {**chosen, "committed": committed})
    wanted = {
        "topic": topic,
        "partitions": partitions or None,
        "from": milliseconds(since),
        "to": milliseconds(until),
        "committed": committed,
        **({} if form is None else {"format": form}),
    }
    with new_file(output, overwrite) as file:  # first: nothing is begun for a wrong path
        if begun is None:
            task = console.send("POST", "/exports", TaskShown, wanted)
        else:
            task = console.get(path_of(begun), TaskShown)
        task = finished(console, task)
        try:
            save(console.download(f"/exports/{segment(task.id)}/file"), file)
        except Lost as error:
            again = f"The broker keeps the file: kavka export --task {clean(task.id)}"
            raise Lost(f"{error.message}. {again}") from None
    kept = keep or begun is not None
    _tell(task, output, kept, as_json)
    if not kept:
        console.send("DELETE", path_of(task.id), object)
    return 0


def _tell(task: "TaskShown", output: Path, kept: bool, as_json: bool) -> None:
    from kavka.management.web.formats import size

    result = task.result or {}
    if as_json:
        print_json({"file": str(output), "task": task.id if kept else None, **result})
    else:
        records = f"{result['records']} records, " if "records" in result else ""
        copy = f"; the broker keeps a copy until: kavka tasks delete {task.id}" if kept else ""
        click.echo(clean(f"{records}{size(result['bytes'])} in {output}{copy}"))
    if result["missing"]:
        click.echo(f"{result['missing']} offsets were deleted before their turn came", err=True)
