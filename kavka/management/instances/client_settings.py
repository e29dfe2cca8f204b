"""An instance's client files, which work unedited: they have all brokers and the user's password.

``certs/clients`` is for the instance's own network. ``certs/public`` is for its public address, and
has its own trust stores and relative paths, so that it can be copied to any machine.
"""

import os
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from kavka.client.settings import read_file
from kavka.config import jaas
from kavka.config.listeners import ALL_INTERFACES, Endpoint
from kavka.config.option import ConfigError
from kavka.config.profiles import CROSS_VPC, INTERNAL_SASL_SSL, PORTS, PUBLIC_SASL_SSL
from kavka.management.instances import files, managed
from kavka.management.instances.instance import Instance
from kavka.management.instances.security import CERTIFICATES, java_client_file
from kavka.runtime import paths
from kavka.runtime.addresses import format_address, is_loopback, split_address
from kavka.runtime.atomic_file import PRIVATE, make_directory, write_file
from kavka.security.tls.client_files import FORMS, Login, Target, Trust, java

_STORE: Final = "client.truststore.jks"
_CERTIFICATE: Final = "ca.crt"
_MARK: Final = "MARKS0THE0VALUE"  # which no format escapes


class _File(NamedTuple):
    """One client file, and what it is generated from."""

    path: Path
    render: Callable[[Target], str]
    target: Target

    def line_with(self, field: str, value: str) -> str:
        """Return the line that sets a field of the login to ``value``."""
        number = next(n for n, line in enumerate(self._lines(field, _MARK)) if _MARK in line)
        return self._lines(field, value)[number]

    def _lines(self, field: str, value: str) -> list[str]:
        login = self.target.login._replace(**{field: value})
        return self.render(self.target._replace(login=login)).split("\n")


def public_directory(folder: Path) -> Path:
    """Return the directory with all that a client of the public address needs."""
    return folder / CERTIFICATES / "public"


def write_internal(folder: Path, instance: Instance, password: str) -> None:
    """Write the files in ``certs/clients``."""
    for file in _internal_files(folder, instance, password):
        _write(folder, instance, file)


def write_public(folder: Path, instance: Instance, authorities: list[bytes]) -> None:
    """Write the files in ``certs/public``, for clients that trust the ``authorities``.

    Each trust store also gets the CAs of its namesake in ``certs``, such as a rotation's next one.
    """
    from kavka.security.tls import client_trust, generate  # slow to import

    directory = public_directory(folder)
    make_directory(directory, 0o700)
    generator = generate.CertificateGenerator(datetime.now(UTC), generate.DAYS, os.urandom)
    for store in generator.trust_files(authorities, generate.PUBLIC_TRUST_PASSWORD):
        complete = client_trust.keeping_authorities(folder / CERTIFICATES, store)
        write_file(directory / store.name, complete.data)
    for file in _public_files(folder, instance, _stored_password(folder, instance)):
        _write(folder, instance, file)


def trust(folder: Path, authorities: list[bytes]) -> dict[Path, str]:
    """Add CAs to the clients' trust stores. Return the reason for each that failed. *Blocks.*"""
    from kavka.security.tls import client_trust  # slow to import
    from kavka.security.tls.entries import KeyStoreError

    failures = {}
    for directory in (folder / CERTIFICATES, public_directory(folder)):
        for name in client_trust.TRUST_FILES:
            try:
                client_trust.add_authorities(directory / name, authorities)
            except FileNotFoundError:
                continue
            except (OSError, KeyStoreError) as error:
                failures[directory / name] = str(error)
    return failures


def store_password(folder: Path, instance: Instance, password: str) -> None:
    """Put the initial user's new password into the files. Edits and other users' logins stay."""
    internal = _internal_files(folder, instance, password)
    for file in (*internal, *_public_files(folder, instance, password)):
        if not paths.exists(file.path):
            continue
        text = file.path.read_text("utf-8", "surrogateescape")
        if Login().user in text and Login().password in text:  # after a renewal by 0.8.0
            _write(folder, instance, file)
        else:
            write_file(
                file.path, _with_password(file, text).encode("utf-8", "surrogateescape"), PRIVATE
            )


def _with_password(file: _File, text: str) -> str:
    login = file.target.login
    pattern = re.escape(file.line_with("password", _MARK)).replace(_MARK, ".*")
    line = file.line_with("password", login.password)
    changed = re.sub(f"(?m)^{pattern}$", lambda _: line, text)
    is_same_user = file.line_with("user", login.user) in changed.split("\n")
    return changed if is_same_user else text


def _stored_password(folder: Path, instance: Instance) -> str:
    """Return the initial user's password in the Java file, or else the placeholder."""
    with suppress(ConfigError, KeyError, jaas.JaasError):
        settings = read_file(str(java_client_file(folder, instance)))
        login = jaas.parse_one(settings["sasl.jaas.config"]).options
        if login["username"] == instance.user:
            return login["password"]
    return Login().password


def _internal_files(folder: Path, instance: Instance, password: str) -> Iterator[_File]:
    nodes = instance.nodes
    if instance.is_managed:
        names = (INTERNAL_SASL_SSL, PUBLIC_SASL_SSL, CROSS_VPC)
        listeners = [[managed.endpoint(instance, node, name) for node in nodes] for name in names]
    else:
        listeners = [[Endpoint("SASL_SSL", "SASL_SSL", instance.host, n.clients) for n in nodes]]
    certificates = folder / CERTIFICATES
    for endpoints in listeners:
        target = _target(instance, endpoints, password, certificates)
        for name, render in FORMS:
            yield _File(
                certificates / "clients" / name.format(target.endpoint.port), render, target
            )


def _public_files(folder: Path, instance: Instance, password: str) -> Iterator[_File]:
    # A rollback drops the stored address, but the files remain and need each new password.
    host = instance.public_host or instance.host
    ports = instance.public_ports or [PORTS[PUBLIC_SASL_SSL]]
    endpoints = [Endpoint(PUBLIC_SASL_SSL, "SASL_SSL", host, port) for port in ports]
    target = _target(instance, endpoints, password, Path())
    for name, render in FORMS:
        yield _File(public_directory(folder) / name.replace("-{}", "-client"), render, target)


def _target(instance: Instance, endpoints: list[Endpoint], password: str, stores: Path) -> Target:
    from kavka.security.tls.generate import PUBLIC_TRUST_PASSWORD  # slow to import

    assert instance.user is not None
    trust = Trust(str(stores / _STORE), PUBLIC_TRUST_PASSWORD, str(stores / _CERTIFICATE))
    first, *others = endpoints
    return Target(first, Login(user=instance.user, password=password), trust, tuple(others))


def _write(folder: Path, instance: Instance, file: _File) -> None:
    text = file.render(file.target)
    if file.render is java:  # other clients reject unknown keys
        host = file.target.endpoint.host
        text += _console_line(folder, instance, host) or _tunnel_line(file.path)
    write_file(file.path, text.encode(), PRIVATE)


def _console_line(folder: Path, instance: Instance, host: str) -> str:
    """Return the line with the console's URL, if the clients of ``host`` can reach it.

    The registry gets no such line. Commands discover it, and with ``--command-config`` only a
    discovered registry gets the file's trust store and login.
    """
    settings = files.read_settings(folder, instance.nodes[0])
    is_local_client = host == instance.host and is_loopback(host)
    bound, port = split_address(settings.get("management.listener", "").strip())
    reached_at = host if bound in ("", *ALL_INTERFACES) else bound
    is_reachable = reached_at == host or is_local_client
    if port.isdecimal() and is_reachable:
        return f"console.url=https://{format_address(reached_at, int(port))}\n"
    return ""


def _tunnel_line(path: Path) -> str:
    """Return the line of an existing file in which the user has named a forwarded console."""
    with suppress(ConfigError, KeyError, ValueError):
        url = read_file(str(path))["console.url"].strip()
        if is_loopback(urlsplit(url).hostname or ""):
            return f"console.url={url}\n"
    return ""
