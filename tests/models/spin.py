"""An exhaustive search of a Promela model with spin.

The search covers assertions, and states in which a process is stuck outside an ``end`` label.
"""

import re
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

from tests.support.prerequisites import needs_programs

MODELS = Path(__file__).parent
MAX_MEGABYTES = 4000
MAX_DEPTH = 1_000_000

needs_spin = needs_programs("spin", "gcc")


class IncompleteSearch(Exception):
    """A search that ended at a bound of its memory or depth, and so proves nothing."""


@dataclass(frozen=True)
class Result:
    """The outcome of a search."""

    violation: str | None
    """The first error, such as ``assertion violated no_record_is_lost``."""
    trace: list[str]
    """The lines that the model prints on its way to the violation."""
    states: int
    cpu_seconds: float
    megabytes: float

    def __str__(self) -> str:
        cost = f"{self.states:,} states, {self.cpu_seconds:.1f} s, {self.megabytes:.0f} MB"
        return "\n".join([*self.trace, f"{self.violation or 'no violation'}: {cost}"])


def check(
    model: str | Path,
    *switches: str,
    shortest: bool = False,
    is_small: bool = False,
    max_depth: int = MAX_DEPTH,
    max_megabytes: int = MAX_MEGABYTES,
) -> Result:
    """Search all states of a model in this directory, or up to the first violation.

    Each switch, ``NAME`` or ``NAME=VALUE``, defines a macro. With ``shortest``, the search is
    breadth-first, which needs more memory and finds the shortest counterexample, but allows no
    ``hidden`` variables. For a search that ``is_small``, gcc's optimizer is skipped.
    """
    defines = [f"-D{switch}" for switch in switches]
    options = ["-DSAFETY", "-DNOFAIR", f"-DMEMLIM={max_megabytes}"]
    if shortest:
        options.append("-DBFS")
    with tempfile.TemporaryDirectory() as directory:
        shutil.copy(MODELS / model, Path(directory, "model.pml"))
        # Without -o2, spin leaves variables that are only printed out of the state.
        _run(directory, "spin", *defines, "-o2", "-a", "model.pml")
        _run(directory, "gcc", "-O0" if is_small else "-O1", "-w", *options, "-o", "pan", "pan.c")
        output = _run(directory, "bash", "-c", f"./pan -n -w25 -m{max_depth} && times")
        error = re.search(r"^pan:1: (.*) \(at depth \d+\)$", output, re.MULTILINE)
        if error is None:
            _require_complete(output)
        return Result(
            violation=" ".join(error[1].split()) if error else None,
            trace=_replay(directory, defines) if error else [],
            states=int(_number(output, "states, stored")),
            cpu_seconds=_cpu_seconds(output),
            megabytes=_number(output, "total actual memory usage"),
        )


def _run(directory: str, *command: str) -> str:
    process = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    output = process.stdout + process.stderr
    if process.returncode != 0:
        raise RuntimeError(f"{command[0]} exited with {process.returncode}:\n{output}")
    return output


def _require_complete(output: str) -> None:
    """Check the verifier's report, because it also counts no errors after reaching a bound."""
    was_cut_short = "Search not completed" in output or "max search depth too small" in output
    is_exhaustive = "Full statespace search" in output and "errors: 0" in output
    if was_cut_short or not is_exhaustive:
        raise IncompleteSearch(output)


def _replay(directory: str, defines: list[str]) -> list[str]:
    output = _run(directory, "spin", *defines, "-o2", "-t", "-T", "-B", "model.pml")
    return [line for line in output.splitlines() if not line.startswith("spin:")]


def _number(output: str, label: str) -> float:
    return float(re.search(rf"(\S+)\s+{label}", output)[1])


def _cpu_seconds(output: str) -> float:
    """Return the user and system time of the shell's children, which ``times`` prints last."""
    times = re.findall(r"(\d+)m(\d+)[.,](\d+)s", output)[-2:]
    return sum(60 * int(minutes) + float(f"{whole}.{part}") for minutes, whole, part in times)
