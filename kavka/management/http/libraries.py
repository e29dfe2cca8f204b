"""Checks of the libraries under the HTTP server.

Kavka accepts a wide range of their versions, because it shares an environment with the application
under test. So a library may be old and vulnerable, or so new that its internals have changed.
"""

import asyncio
import re
import socket
from collections.abc import Iterable
from contextlib import suppress
from importlib import import_module
from inspect import signature
from typing import Any, Final, NamedTuple

import uvicorn

from kavka.config.option import ConfigError
from kavka.runtime.addresses import is_loopback
from kavka.runtime.loggers import get_logger

log = get_logger("kavka.management")


def _unusable_uvicorn(change: object) -> ConfigError:
    return ConfigError(
        "management.listener",
        f"Kavka cannot use uvicorn {uvicorn.__version__}, whose internals have changed ({change}): "
        "run pip install 'uvicorn==0.58.*'",
    )


try:
    from uvicorn.protocols.http.h11_impl import H11Protocol, RequestResponseCycle
    from uvicorn.server import ServerState
except ImportError as error:
    raise _unusable_uvicorn(error) from None

__all__ = ["H11Protocol", "ServerState", "check_uvicorn", "warn_of_vulnerabilities"]


def check_uvicorn(config: uvicorn.Config) -> None:
    """Raise ConfigError if uvicorn lacks an undocumented part that the server uses.

    uvicorn's public interface can neither limit connections nor time out slow clients.
    """
    try:
        state = ServerState()
        connection = H11Protocol(config, state, {}, asyncio.get_running_loop())
        blanks: dict[str, Any] = dict.fromkeys(signature(RequestResponseCycle).parameters)
        blanks["conn"] = connection.conn
        cycle = RequestResponseCycle(**blanks)
    except (TypeError, AttributeError) as error:
        raise _unusable_uvicorn(error) from None
    needed = (
        (state, ("connections", "default_headers")),
        (connection, ("cycle", "loop", "on_response_complete", "transport")),
        (cycle, ("more_body", "response_complete", "response_started")),
    )
    for part, names in needed:
        for name in names:
            if not hasattr(part, name):
                raise _unusable_uvicorn(f"{type(part).__name__} has no {name}")


class _Fix(NamedTuple):
    package: str
    version: str
    advisory: str
    modules: tuple[str, ...]  # the newest name first


# For each library that parses what clients send: the latest known fix in that code.
_FIXES: Final = (
    _Fix("cryptography", "42.0.2", "CVE-2024-0727", ("cryptography",)),
    _Fix("h11", "0.16.0", "CVE-2025-43859", ("h11",)),
    _Fix("python-multipart", "0.0.27", "CVE-2026-42561", ("python_multipart", "multipart")),
    _Fix("starlette", "1.0.1", "CVE-2026-48710", ("starlette",)),
)


def warn_of_vulnerabilities(listening: Iterable[socket.socket]) -> None:
    """Log a warning for each vulnerable library, if other hosts can connect to these sockets."""
    if all(is_loopback(each.getsockname()[0]) for each in listening):
        return
    for fix in _FIXES:
        installed = _version_of(fix.modules)
        if installed and version_numbers(installed) < version_numbers(fix.version):
            log.warning(
                "The console or schema registry is reachable from the network, and %s %s has a "
                "known vulnerability (%s). Run pip install '%s>=%s'",
                fix.package,
                installed,
                fix.advisory,
                fix.package,
                fix.version,
            )


def _version_of(modules: Iterable[str]) -> str:
    """Return a library's version, or "". ``importlib.metadata`` would need more memory."""
    for name in modules:
        with suppress(ImportError):
            return getattr(import_module(name), "__version__", "")
    return ""


def version_numbers(version: str) -> list[int]:
    """Return the numbers in a version, by which 0.10 sorts after 0.9."""
    return [int(each) for each in re.findall(r"[0-9]{1,9}", version)]
