"""Setup of SASL_SSL instances: certificates, the initial user and internal credentials.

The brokers and the supervisor authenticate as an internal user. That user can log in only on the
inter-broker listener.
"""

import asyncio
import json
import secrets
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Final

import msgspec

from kavka.client.admin.certificates import describe
from kavka.config.properties import PropertiesError, decode, parse, render
from kavka.management.instances import managed
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.instance import LOOPBACK, Instance, Node
from kavka.management.instances.process import working_directory
from kavka.runtime import children, paths
from kavka.runtime.atomic_file import PRIVATE, write_file
from kavka.runtime.texts import tr
from kavka.security import password_rules

CERTIFICATES: Final = "certs"
ZOOKEEPER_ACLS: Final = "zookeeper.set.acl"
_INTERNAL_CLIENT_FILE: Final = "own.properties"
_PASSWORD: Final = "first-password"
_DRAFT: Final = "listeners.properties"
FILES: Final = (_INTERNAL_CLIENT_FILE, _PASSWORD, _DRAFT)
"""What an instance with a user has in its directory, beside :data:`CERTIFICATES`."""
_INTERNAL_USER: Final = "instance"
_PLAIN: Final = "org.apache.kafka.common.security.plain.PlainLoginModule required"


class Login(msgspec.Struct, forbid_unknown_fields=True):
    """Initial user of an instance, who has all permissions."""

    user: Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")]
    password: str

    def __repr__(self) -> str:
        return f"<Login {self.user}>"


def check(login: Login) -> None:
    """Raise InstanceError if the username is reserved or the password is not accepted."""
    if login.user == _INTERNAL_USER:
        raise InstanceError(
            tr(
                "The username %(name)s is reserved for inter-broker authentication. Choose another",
                name=_INTERNAL_USER,
            )
        )
    if (reason := password_rules.problem(login.password, login.user)) is not None:
        raise InstanceError(tr("The password is not accepted: %(reason)s", reason=reason))


def write_credentials(folder: Path, login: Login) -> None:
    """Write the brokers' internal credentials and the initial user's password to files.

    :func:`add_user` later deletes the password file. *Blocks.*
    """
    own = secrets.token_urlsafe(24)
    client = {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.jaas.config": f'{_PLAIN} username="{_INTERNAL_USER}" password="{own}";',
    }
    for name, text in ((_INTERNAL_CLIENT_FILE, render(client)), (_PASSWORD, f"{login.password}\n")):
        write_file(folder / name, text.encode(), PRIVATE)


def internal_client_file(folder: Path) -> Path:
    """Return the path of the client settings for the inter-broker listeners."""
    return folder / _INTERNAL_CLIENT_FILE


def client_settings(folder: Path, instance: Instance) -> dict[str, str]:
    """Return the client settings with which the supervisor connects to its brokers."""
    return {} if instance.user is None else _read(folder / _INTERNAL_CLIENT_FILE)


def broker_settings(folder: Path, instance: Instance) -> dict[str, str]:
    """Return the brokers' TLS, SASL and authorizer settings."""
    line = _read(folder / _INTERNAL_CLIENT_FILE)["sasl.jaas.config"].rstrip(";")
    own = line.partition("password=")[2]
    settings = {
        "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
        "super.users": f"User:{_INTERNAL_USER};User:{instance.user}",
        "sasl.mechanism.inter.broker.protocol": "PLAIN",
        "listener.name.replication.plain.sasl.jaas.config": f"{line} user_{_INTERNAL_USER}={own};",
        "listener.name.replication.allowed.principals": f"User:{_INTERNAL_USER}",
        **_read(folder / CERTIFICATES / "server.tls.properties"),
    }
    if _has_zookeeper_acls(instance):
        # ZooKeeper shows a hash of this password in its ACLs, which is safe for a random one.
        password = own.strip('"')
        settings["zookeeper.digest"] = f"{_INTERNAL_USER}:{password}"
        settings[ZOOKEEPER_ACLS] = "true"
    return settings


def _has_zookeeper_acls(instance: Instance) -> bool:
    """Return whether only brokers may write to ZooKeeper. Otherwise local users can add a login.

    This is decided when the instance is created: a new broker's ACLs would lock out the existing
    brokers if those had no login for ZooKeeper.
    """
    is_requested = instance.settings.get(ZOOKEEPER_ACLS, "").strip().lower() == "true"
    return instance.is_managed or is_requested


def _read(path: Path) -> dict[str, str]:
    try:
        return {each.name: each.value for each in parse(decode(path.read_bytes()))}
    except PropertiesError as error:
        raise InstanceError(tr("Cannot read %(path)s: %(error)s", path=path, error=error)) from None


async def make_certificates(folder: Path, instance: Instance) -> None:
    """Generate the certificates and the client properties files. Raises InstanceError."""
    assert instance.user is not None
    draft = folder / _DRAFT
    listener = f"SASL_SSL://{instance.host}:{instance.nodes[0].clients}"
    # A managed instance's client files are rewritten, and get the console if it can be reached.
    console = "" if instance.is_managed else f"{LOOPBACK}:{instance.nodes[0].console}"
    write_file(draft, f"listeners={listener}\nmanagement.listener={console}\n".encode())
    hosts = managed.possible_hosts(instance) if instance.is_managed else [instance.host]
    if instance.work is not None and instance.work.public_host is not None:
        hosts.append(instance.work.public_host)
    await _kavka(
        "certs", "generate", "--dir", str(folder / CERTIFICATES), *(f"--host={e}" for e in hosts),
        "--config", str(draft), "--user", instance.user, "--overwrite",
    )  # fmt: skip
    draft.unlink()


async def add_to_certificate(folder: Path, instance: Instance, host: str) -> None:
    """Renew the generated certificate with one more name. Raises InstanceError."""
    directory = str(folder / CERTIFICATES)
    hosts = (f"--host={instance.host}", f"--host={host}")  # the first one is for certs/clients
    await _kavka("certs", "generate", "--dir", directory, *hosts, "--overwrite", "--keep-ca")


def authority_name(folder: Path) -> str:
    """Return the subject of the instance's generated CA. Raises OSError."""
    text = (folder / CERTIFICATES / "ca-cert").read_text()
    return describe(ssl.PEM_cert_to_DER_cert(text)).subject


def java_client_file(folder: Path, instance: Instance) -> Path:
    """Return the path of the initial user's settings for Java clients and the commands."""
    return folder / CERTIFICATES / "clients" / f"java-{instance.nodes[0].clients}.properties"


def first_password(folder: Path) -> str:
    """Return the initial user's password, which is there until :func:`add_user` has run."""
    return (folder / _PASSWORD).read_text(encoding="utf-8").removesuffix("\n")


async def add_user(folder: Path, instance: Instance) -> None:
    """Create the initial user before any broker starts. Raises InstanceError."""
    assert instance.user is not None
    password = folder / _PASSWORD
    if paths.exists(password):  # otherwise an interrupted attempt has already completed this step
        settings = folder / f"{instance.nodes[0].name}.properties"
        await _kavka(
            "users", "set", instance.user, "--config", str(settings),
            "--password-file", str(password),
        )  # fmt: skip
        password.unlink()


async def inherit(folder: Path, first: Node, new: Node, listeners: Mapping[str, str]) -> None:
    """Give a new broker the certificates and allowed principals of ``first``, and ``listeners``.

    Neither broker has to be running. Raises InstanceError.
    """
    source, target = (str(folder / f"{each.name}.properties") for each in (first, new))
    await _kavka("instance", "inherit", source, target, json.dumps(dict(listeners)))


async def _kavka(*arguments: str) -> None:
    """Run a ``kavka`` command. Raises InstanceError with its standard error if it fails."""
    process = await asyncio.create_subprocess_exec(
        *children.python_command("kavka", *arguments),
        env=children.command_environment(),
        cwd=working_directory(),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.PIPE,
    )
    _, stderr = await process.communicate()
    if process.returncode:
        raise InstanceError(stderr.decode(errors="replace").strip().removeprefix("kavka: "))
