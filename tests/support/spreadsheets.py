"""A spreadsheet's reading of a CSV file."""

import csv
import io


def formulas(text: str) -> list[str]:
    """Return the cells that start a formula at any separator, if spaces and NULs are dropped."""
    found = []
    for separator in ",;\t":
        rows = csv.reader(io.StringIO(text.replace("\0", ""), newline=""), delimiter=separator)
        found += (e for row in rows for e in row if e.lstrip(" ").startswith(tuple("=+-@")))
    return found
