"""ZooKeeper servers on this host, for instances and for ``kavka cluster up``."""

import contextlib
import os
import shutil
import socket
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import psutil

from kavka.management.instances import zookeeper_logging
from kavka.management.instances.process import as_user
from kavka.runtime import children, paths, platform
from kavka.runtime.atomic_file import make_directory, write_file
from kavka.runtime.failed_sync import note_failed_sync, redo_failed_sync
from kavka.runtime.texts import tr

_DEBIAN: Final = Path("/usr/share/java")
_DEBIAN_JARS: Final = (
    "zookeeper.jar", "zookeeper-jute.jar", "slf4j-api.jar",
    "metrics-core.jar", "snappy-java.jar", "commons-cli.jar", "commons-io.jar",
)  # fmt: skip
_MAIN: Final = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
# The server handles only a few brokers, so these options favor startup time over peak speed.
_JAVA_OPTIONS: Final = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xshare:auto", "-Xmx256m")
_LOCATIONS: Final = ("JAVA_HOME", "ZOOKEEPER_HOME")
_CONFIG: Final = "zoo.cfg"
_LOOPBACK_ONLY: Final = "clientPortAddress=127.0.0.1"
_COMMANDS: Final = "4lw.commands.whitelist=ruok,srvr"
_SIGNATURE: Final = frozenset({_LOOPBACK_ONLY, _COMMANDS})  # in the file of every release
_HOME_MODE: Final = 0o700  # the server writes the users' credentials to files that all can read
START_SECONDS: Final = 30.0


class ZooKeeperMissing(Exception):
    """Java or ZooKeeper is not installed. The message says how to fix that."""


def locations(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that locate Java and ZooKeeper, valid from any working directory."""
    found = {name: environment[name] for name in _LOCATIONS if environment.get(name)}
    with contextlib.suppress(FileNotFoundError):  # the working directory is already gone
        return {name: os.path.abspath(path) for name, path in found.items()}
    return found


def java_command(
    environment: Mapping[str, str], *, debian_logger: str = "slf4j-nop.jar"
) -> list[str]:
    """Return the command that starts ZooKeeper. The caller appends the configuration file's path.

    ZooKeeper's jars come from ``ZOOKEEPER_HOME`` if that variable is set, and otherwise from
    Debian's package, which leaves the choice of a logger to its user. Raises ZooKeeperMissing if
    Java or the jars are not found.
    """
    home = environment.get("JAVA_HOME")
    java = shutil.which("java") or (f"{home}/bin/java" if home else None)
    if java is None:
        raise ZooKeeperMissing(
            tr("ZooKeeper requires Java, which was not found. Install default-jre-headless")
        )
    release = environment.get("ZOOKEEPER_HOME")
    if release:
        class_path = f"{release}/lib/*"
        if not list(Path(release, "lib").glob("zookeeper-*.jar")):
            raise ZooKeeperMissing(
                tr("ZOOKEEPER_HOME=%(path)s does not contain lib/zookeeper-*.jar", path=release)
            )
    elif paths.exists(_DEBIAN / _DEBIAN_JARS[0]):
        netty = sorted(map(str, _DEBIAN.glob("netty-*.jar")))  # for TLS
        jars = [str(_DEBIAN / name) for name in (debian_logger, *_DEBIAN_JARS)]
        class_path = ":".join([*jars, *netty])
    else:
        raise ZooKeeperMissing(
            tr(
                "ZooKeeper was not found. Install the Debian package zookeeper, or set "
                "ZOOKEEPER_HOME to an unpacked release"
            )
        )
    return [java, *_JAVA_OPTIONS, "-cp", class_path, _MAIN]


def foreign_file(home: Path) -> Path | None:
    """Return a file of another ZooKeeper that a server in ``home`` would replace or purge."""
    config = home / _CONFIG
    if paths.exists(config):
        lines = config.read_text(errors="replace").splitlines()
        return None if _SIGNATURE.issubset(lines) else config
    if zookeeper_logging.is_configured(home):
        return None
    used = [config, *zookeeper_logging.files(home), home / "data/myid", home / "data/version-2"]
    return next(filter(paths.lexists, used), None)


def configure(home: Path, port: int, lines: Sequence[str] = ()) -> None:
    """Configure a server that keeps its files in ``home`` and listens on loopback only."""
    make_directory(home, _HOME_MODE)
    text = [
        f"dataDir={home / 'data'}",
        _LOOPBACK_ONLY,
        f"clientPort={port}",
        "tickTime=1000",
        "initLimit=10",
        "syncLimit=5",
        "maxClientCnxns=0",
        "admin.enableServer=false",
        _COMMANDS,
        "autopurge.purgeInterval=1",
        *lines,
    ]
    write_file(home / _CONFIG, ("\n".join(text) + "\n").encode())
    zookeeper_logging.configure(home)


def command(home: Path) -> list[str]:
    """Return the command that starts the server in ``home``. Raises ZooKeeperMissing."""
    java, *arguments = java_command(os.environ, debian_logger=zookeeper_logging.DEBIAN_LOGGER)
    return [java, *zookeeper_logging.java_options(home), *arguments, str(home / _CONFIG)]


def responds(port: int) -> bool:
    """Return whether a ZooKeeper on a local port responds to ``ruok``."""
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 1.0) as link:
        link.sendall(b"ruok")
        return link.recv(16) == b"imok"
    return False


def is_serving(pid: int, port: int) -> bool:
    """Return whether process ``pid`` is the ZooKeeper that responds on a port.

    A response alone is not enough, because an unrelated ZooKeeper may have bound the port first.
    This cluster's metadata must not be written to that other server.
    """
    try:
        process = psutil.Process(pid)
        listens = any(
            link.status == psutil.CONN_LISTEN and link.laddr.port == port
            for each in (process, *process.children(recursive=True))  # java may be a wrapper script
            for link in platform.tcp_connections(each)
        )
    except psutil.NoSuchProcess:
        return False
    except psutil.AccessDenied:  # a java binary with capabilities hides its sockets
        listens = True
    return listens and responds(port)


def confirm_start(home: Path, pid: int, port: int) -> bool:
    """Return whether the server in ``home`` is serving, and if so, sync its snapshots. *Blocks.*

    ZooKeeper syncs only its transaction log, but cannot start from that without a snapshot. Raises
    OSError, after which the next call writes the snapshots again.
    """
    if not is_serving(pid, port):
        return False
    snapshots = home / "data" / "version-2"
    files = paths.matching(snapshots, "snapshot.*")
    noted = str(home / "snapshots")  # among them, ZooKeeper would take a note for a snapshot
    redo_failed_sync(noted, *map(str, files))
    for path in files:
        with contextlib.suppress(FileNotFoundError), path.open("rb") as file:  # purged meanwhile
            try:
                platform.sync_data(file.fileno())
            except OSError:
                note_failed_sync(noted)
                raise
    for directory in (snapshots, snapshots.parent, home, home.parent):
        with contextlib.suppress(FileNotFoundError):  # a member of an ensemble may have no data yet
            platform.sync_directory(str(directory))
    return True


def _user(home: Path, arguments: Sequence[str]) -> platform.Owner | None:
    """Return the user as whom root runs the server, so that its data stays that user's.

    Root runs it itself if that user cannot reach Java, ZooKeeper or ``home``.
    """
    owner = platform.other_owner(home / "data" / "version-2")  # who has run the server before
    if owner is None:
        return None
    first_jar = Path(arguments[arguments.index("-cp") + 1].partition(":")[0])
    needed = [Path(arguments[0]), first_jar.parent, home / _CONFIG]
    listing = subprocess.run(["/bin/ls", *needed], capture_output=True, **as_user(owner))
    return None if listing.returncode else owner


def start(home: Path, port: int) -> "subprocess.Popen[bytes]":
    """Start the server in ``home`` as a child process, and wait until it responds.

    Raises ZooKeeperMissing if Java or ZooKeeper is not installed, and RuntimeError if the server
    fails to start.
    """
    arguments, log = command(home), home / "zookeeper.log"
    with open(log, "ab", opener=platform.open_file) as output:
        process = subprocess.Popen(
            arguments,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env=children.environment(),
            # on Ctrl-C, it must keep running until the brokers have stopped
            start_new_session=True,
            **as_user(_user(home, arguments)),
        )
    deadline = time.monotonic() + START_SECONDS
    cause = None
    try:
        while time.monotonic() < deadline and process.poll() is None:
            if confirm_start(home, process.pid, port):
                return process
            time.sleep(0.05)
    except OSError as error:  # brokers must not use a server whose snapshot is not on disk
        cause = error
    process.kill()
    process.wait()
    if cause is not None:
        raise RuntimeError(f"Cannot sync ZooKeeper's snapshots in {home}: {cause}")
    raise RuntimeError(
        tr("ZooKeeper failed to start on port %(port)s. See %(log)s", port=port, log=log)
    )
