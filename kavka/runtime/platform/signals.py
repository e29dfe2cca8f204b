"""Event loops and signals."""

import os
import signal
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NoReturn

from kavka.runtime.platform.system import optional_module

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop


STOP_SIGNALS: Final = tuple(
    signal.Signals[name] for name in ("SIGTERM", "SIGINT", "SIGBREAK") if hasattr(signal, name)
)
"""The signals that request a clean shutdown. SIGBREAK is the one that Windows programs can send."""

# Windows has neither, but must import the code of instances to report that it cannot run them.
SIGHUP: Final[signal.Signals] = getattr(signal, "SIGHUP", signal.SIGTERM)
SIGUSR1: Final[signal.Signals] = getattr(signal, "SIGUSR1", signal.SIGTERM)

_SIGNAL_POLL_SECONDS: Final = 0.2


def new_event_loop() -> "AbstractEventLoop":
    """Create a uvloop event loop, or a selector event loop if uvloop is not available.

    The default event loop on Windows cannot be used, because it lacks ``add_reader``.
    """
    import asyncio  # slow to import, and file tools need none

    uvloop = optional_module("uvloop")
    loop: AbstractEventLoop = uvloop.new_event_loop() if uvloop else asyncio.SelectorEventLoop()
    return loop


def add_signal_handler(
    loop: "AbstractEventLoop", number: int, callback: Callable[..., object], *args: object
) -> None:
    """Run ``callback`` on ``loop`` whenever the signal ``number`` arrives.

    This also works on Windows, whose event loops do not support signal handlers.
    """

    def handler(*_: object) -> None:
        if not loop.is_closed():
            loop.call_soon_threadsafe(callback, *args)

    def poll() -> None:
        # A signal does not interrupt select() on Windows, and handlers run only between bytecodes.
        if signal.getsignal(number) is handler:
            loop.call_later(_SIGNAL_POLL_SECONDS, poll)

    try:
        loop.add_signal_handler(number, callback, *args)
    except NotImplementedError:
        signal.signal(number, handler)
        poll()


def remove_signal_handler(loop: "AbstractEventLoop", number: int) -> None:
    """Undo :func:`add_signal_handler`: the signal has its default effect again."""
    try:
        loop.remove_signal_handler(number)
    except NotImplementedError:
        default = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
        signal.signal(number, default)
    if number == signal.SIGTERM:
        exit_on_sigterm()


def server_stop_signals() -> tuple[signal.Signals, ...]:
    """Return :data:`STOP_SIGNALS`, and SIGHUP if that would otherwise kill this process.

    It would not under ``nohup``, or in a container's first process.
    """
    is_default = hasattr(signal, "SIGHUP") and signal.getsignal(SIGHUP) is signal.SIG_DFL
    return (*STOP_SIGNALS, SIGHUP) if is_default and os.getpid() != 1 else STOP_SIGNALS


def ignore_terminal_signals() -> None:
    """Ignore Ctrl-C and a closed terminal in a helper, whose broker gets them too and stops it."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    if hasattr(signal, "SIGHUP"):
        signal.signal(SIGHUP, signal.SIG_IGN)


def end_by_signal(number: int) -> NoReturn:
    """End this process at once, as if it had no handler for the signal ``number``."""
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    os._exit(128 + number)  # in case the signal is blocked


def exit_on_sigterm() -> None:
    """Let SIGTERM end this process, until a handler is installed.

    The kernel drops the signals that a container's first process has no handler for, unless they
    are blocked. The image's scripts therefore block SIGTERM while Python starts.
    """
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))
    if hasattr(signal, "pthread_sigmask"):
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def defer_sigterm() -> None:
    """Keep SIGTERM pending across an ``exec``, until :func:`exit_on_sigterm` is called."""
    if hasattr(signal, "pthread_sigmask"):
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
