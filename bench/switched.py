"""``kavka`` with three run-time switches, to measure small differences within one process.

Such differences would be lost in the variation between two processes. Each switch prints a line:

* SIGUSR1 removes all metric counting from the Produce path, or restores it.
* SIGUSR2 starts timing every event loop iteration, or stops and prints the longest.
* SIGWINCH disables the produce fast path for new connections, or enables it again.
"""

import ast
import asyncio
import inspect
import re
import signal
import textwrap
import time
from types import CodeType, FunctionType
from typing import Final

from kavka.__main__ import main
from kavka.broker.network.reader import RequestReader
from kavka.broker.network.writer import ResponseWriter
from kavka.broker.produce import fast_path
from kavka.broker.produce.fast_path import ProduceFastPath
from kavka.replication.replicas.replica_manager import ReplicaManager

_COUNTS: Final = re.compile(r"^[\w.]*(traffic|counter|_is_measured)\b")


class _Uncounted(ast.NodeTransformer):
    """Removes counting statements, and the conditions that contain nothing else."""

    def visit(self, node: ast.AST) -> ast.AST:
        self.generic_visit(node)
        if isinstance(node, ast.If):
            is_empty = all(isinstance(each, ast.Pass) for each in (*node.body, *node.orelse))
            return ast.Pass() if is_empty or _COUNTS.match(ast.unparse(node.test)) else node
        is_setting = isinstance(node, ast.Assign | ast.AugAssign)
        return ast.Pass() if is_setting and _COUNTS.match(ast.unparse(node)) else node


def _uncounted(function: FunctionType) -> CodeType:
    tree = ast.parse(textwrap.dedent(inspect.getsource(function)))
    module = compile(ast.unparse(_Uncounted().visit(tree)), function.__name__, "exec")
    return next(each for each in module.co_consts if isinstance(each, CodeType))


class Counting:
    """The switch of SIGUSR1."""

    def __init__(self) -> None:
        self._other = {
            function: _uncounted(function)
            for owner in (RequestReader, ProduceFastPath, ReplicaManager, ResponseWriter)
            for name, function in vars(owner).items()
            if isinstance(function, FunctionType) and name != "__init__"
            if any(map(_COUNTS.match, function.__code__.co_names))
        }

    def switch(self, *_: object) -> None:
        for function, code in self._other.items():
            function.__code__, self._other[function] = code, function.__code__
        print(flush=True)


class Timing:
    """The switch of SIGUSR2. It measures CPU time, so waiting for a core does not count."""

    def __init__(self) -> None:
        self._longest = 0.0
        self._is_on = False

    def switch(self, *_: object) -> None:
        print(self._longest, flush=True)
        self._longest, self._is_on = 0.0, not self._is_on
        asyncio.get_running_loop().call_soon_threadsafe(self._turn, time.thread_time())

    def _turn(self, before: float) -> None:
        if self._is_on:
            now = time.thread_time()
            self._longest = max(self._longest, now - before)
            asyncio.get_running_loop().call_soon(self._turn, now)


class FastPathSwitch:
    """The switch of SIGWINCH."""

    def __init__(self) -> None:
        self._other = lambda *_: None

    def switch(self, *_: object) -> None:
        fast_path.enable, self._other = self._other, fast_path.enable
        print(flush=True)


if __name__ == "__main__":
    signal.signal(signal.SIGUSR1, Counting().switch)
    signal.signal(signal.SIGUSR2, Timing().switch)
    signal.signal(signal.SIGWINCH, FastPathSwitch().switch)
    main()
