"""Writer for the Prometheus text exposition format."""

from collections.abc import Iterable
from itertools import chain
from typing import Final

from kavka.runtime.name_cache import NameCache

_ESCAPES: Final = str.maketrans({"\\": "\\\\", '"': '\\"', "\n": "\\n"})

Labels = tuple[str, ...]
Rows = Iterable[tuple[Labels, float]]


class PrometheusWriter:
    """Builder of a Prometheus text response."""

    def __init__(self) -> None:
        self._families: dict[str, list[str]] = {}  # a family's lines must be adjacent
        self.broker: int | None = None
        """The value of a ``broker`` label for the samples that are added next, if any."""

    def metric(self, name: str, kind: str, help_text: str, labels: Labels, rows: Rows) -> None:
        """Add a metric with one sample for each row.

        ``labels`` holds the label names. Each row holds the corresponding label values and a
        number.
        """
        self.family(name, kind, help_text, ((name, labels, rows),))

    def family(
        self, name: str, kind: str, help_text: str, members: Iterable[tuple[str, Labels, Rows]]
    ) -> None:
        """Add a metric family with several sample names, such as a histogram.

        A family without samples is omitted.
        """
        lines = []
        for member, labels, rows in members:
            own = [] if self.broker is None else [f'broker="{self.broker}"']
            pairs = ",".join([*own, *(f'{label}="%s"' for label in labels)])
            line = f"{member}{{{pairs}}} %s" if pairs else f"{member} %s"
            lines += [line % (*map(_escaped, values), _number(v)) for values, v in rows]
        if lines:
            head = [f"# HELP {name} {help_text}", f"# TYPE {name} {kind}"]
            self._families.setdefault(name, head).extend(lines)

    def render(self) -> str:
        return "\n".join(chain(*self._families.values(), [""]))


class _Escapes(NameCache[str, str]):
    """The escaped forms of label values, which recur in every scrape."""

    def __missing__(self, text: str) -> str:
        return self.remember(text, text.translate(_ESCAPES))


_escaped: Final = _Escapes(1 << 16).__getitem__


def _number(value: float) -> str:
    return str(int(value)) if value.__class__ is int or value == int(value) else repr(value)
