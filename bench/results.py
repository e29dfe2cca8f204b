"""The results file, with one section per scenario whose table each new run replaces."""

import datetime
import re
from pathlib import Path
from typing import Final

_HEAD: Final = "# Benchmark results\n"


class ResultsFile:
    """A Markdown file with one section per scenario."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def replace(self, title: str, purpose: str, table: str, machine: str) -> None:
        """Replace a scenario's table and what follows it, or append a section if it is new."""
        text = self._path.read_text() if self._path.exists() else _HEAD
        today = datetime.datetime.now(datetime.UTC).date()
        measured = f"{table}\n\n{today}; {machine}\n\n"
        if old := _section(title).search(text):
            introduction = old[0].partition("\n| measurement")[0].rstrip()
            text = f"{text[: old.start()]}{introduction}\n\n{measured}{text[old.end() :]}"
        else:
            text = f"{text.rstrip()}\n\n## {title}\n\n{purpose}\n\n{measured}"
        self._path.write_text(text.rstrip() + "\n")

    def medians(self, title: str) -> dict[str, dict[str, float]]:
        """Return the medians in a scenario's table, by measurement and by column."""
        section = _section(title).search(self._path.read_text())
        lines = re.findall(r"^\| (.*) \|$", section[0], re.M) if section else []
        rows = [[cell.strip() for cell in line.split("|")] for line in lines]
        return {
            label: {
                column: float(cell.split()[0].replace(",", ""))
                for column, cell in zip(rows[0][1:], cells, strict=True)
                if cell
            }
            for label, *cells in rows[1:]
        }


def _section(title: str) -> re.Pattern[str]:
    return re.compile(rf"^## {re.escape(title)}\n.*?(?=^## |\Z)", re.M | re.S)
