"""Which files in an instance's directory Kavka has created, and their deletion. All of it *blocks*.

No release has kept a list of its files, so they are known by their names and places. Kavka creates
no symbolic links, so each link is the user's.
"""

import os
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from kavka.config.volumes import META_FILE, SIBLINGS_DIRECTORY
from kavka.management.instances import files, security, undo
from kavka.management.instances.errors import InstanceError
from kavka.management.instances.home import LOST_AND_FOUND, is_kept_until_the_end
from kavka.management.instances.instance import Instance, Node
from kavka.runtime import paths
from kavka.runtime.atomic_file import is_temporary
from kavka.runtime.texts import enumeration, tr

# The names of kavka.storage, which this package may not import. A test keeps them the same.
_PARTITION_NAME: Final = re.compile(r".+-(0|[1-9][0-9]*)(\.[0-9a-f]{32}-(delete|future|stray))?")
_TAIL_NAME: Final = re.compile(r"truncated-[0-9]+-(un)?committed-[0-9]+-[0-9]+(\.partial)?")
_SEGMENT_NAME: Final = (
    r"[0-9]{20}\.(log|index|timeindex|txnindex|txncrc|snapshot|gap|absent)"
    r"(\.deleted|\.cleaned|\.swap)*"
)


class _Layout(NamedTuple):
    """The entries that Kavka creates in one kind of directory."""

    has_file: Callable[[str], object]
    subdirectory: "Callable[[str], _Layout | None]" = lambda name: None


def _names(*patterns: str) -> Callable[[str], object]:
    """Return a test for these names, their temporary files and the notes of their failed syncs."""
    own = re.compile(rf"({'|'.join(patterns)})(\.tmp|\.sync-failed)?")
    return lambda name: own.fullmatch(name) or is_temporary(name)


def _in_log_directory(name: str) -> _Layout | None:
    if name == SIBLINGS_DIRECTORY:
        return _Layout(_names(), lambda each: _LOG_DIRECTORY if each.isdecimal() else None)
    return _PARTITION if _PARTITION_NAME.fullmatch(name) else None


_TAIL: Final = _Layout(_names(r"[0-9]{20}\.log(\.damaged)?"))
_PARTITION: Final[_Layout] = _Layout(
    _names(
        _SEGMENT_NAME,
        r"(first-segment|uncleaned-from)-[0-9]+\.deleted",
        r"\.kavka_moved|leader-epoch-checkpoint|partition\.metadata",
        r"compaction-bounds|damaged-offsets|segment-checkpoint-[01]",
        r"quorum-state|remote_log_snapshot",
    ),
    lambda name: _TAIL if _TAIL_NAME.fullmatch(name) else None,
)
_LOG_DIRECTORY: Final = _Layout(
    _names(
        r"\.kavka_[a-z_]+(-[0-9]+)?|\.kafka_cleanshutdown|\.lock|meta\.properties",
        r"(cleaner|log-start|recovery-point|replication)-offset-checkpoint",
        r"(metadata|figures)\.db(-wal|-shm|-journal|\.moved)?",
        r"audit(-console)?\.log(\.1)?",
        r"export-[0-9a-f]{12}\.(jsonl|csv|tar)",
        r"tls-[0-9a-f]{16}\.(key|trust)store\.pem",
    ),
    _in_log_directory,
)
_ZOOKEEPER_DATA: Final = _Layout(
    _names(),
    {"version-2": _Layout(_names(r"(log|snapshot)\.[0-9a-f]+"))}.get,
)
_ZOOKEEPER: Final = _Layout(
    _names(r"zoo\.cfg|log4j\.properties|logback\.xml|snapshots"), {"data": _ZOOKEEPER_DATA}.get
)
_TRUST_STORES: Final = r"ca\.crt|client\.truststore\.(jks|p12|pem)"
_CLIENT_FILES: Final = (
    r"java-{0}\.properties|librdkafka-{0}\.conf|(aiokafka|kafka-python)-{0}\.py"
    r"|kafkajs-{0}\.js|sarama-{0}\.go"
)
_CERTIFICATES: Final = _Layout(
    _names(
        _TRUST_STORES,
        r"ca-(cert|key)|client\.pem|client\.keystore\.(jks|p12|properties)",
        r"server\.(cert-file|cert-signed|keystore\.jks|keystore\.p12|truststore\.jks)",
        r"server\.tls\.properties",
    ),
    {
        "clients": _Layout(_names(_CLIENT_FILES.format("[0-9]+"))),
        "public": _Layout(_names(_TRUST_STORES, _CLIENT_FILES.format("client"))),
    }.get,
)
_PROCESS_SUFFIXES: Final = (".pid", ".out", ".log", ".log.1")


def _files_of(node: Node) -> set[str]:
    return {node.name + suffix for suffix in (".properties", *_PROCESS_SUFFIXES)}


def _layout_of(instance: Instance) -> _Layout:
    names = {f"kavka-{instance.id}.service", undo.PLAN}
    names.update(files.ZOOKEEPER + suffix for suffix in _PROCESS_SUFFIXES)
    directories = {files.ZOOKEEPER: _ZOOKEEPER}
    for node in instance.nodes:
        names |= _files_of(node)
        directories[node.name] = _LOG_DIRECTORY
    if instance.user is not None:
        names.update(security.FILES)
        directories[security.CERTIFICATES] = _CERTIFICATES
    return _Layout(names.__contains__, directories.get)


def _entries(directory: Path) -> list[os.DirEntry[str]]:
    try:
        return sorted(os.scandir(directory), key=lambda each: each.name)
    except FileNotFoundError:  # it is being deleted
        return []


def _walk(directory: Path, layout: _Layout) -> Iterator[tuple[os.DirEntry[str], bool]]:
    """Yield each entry and whether it is Kavka's. Its directories follow their contents."""
    for entry in _entries(directory):
        if paths.is_symlink(Path(entry)):
            yield entry, False
        elif not entry.is_dir(follow_symlinks=False):
            yield entry, bool(layout.has_file(entry.name))
        else:
            inner = layout.subdirectory(entry.name)
            if inner is not None:
                yield from _walk(Path(entry), inner)
            yield entry, inner is not None


def _erase(folder: Path, layout: _Layout) -> None:
    for entry, is_own in _walk(folder, layout):
        path = Path(entry)
        if not is_own:
            continue
        if not entry.is_dir(follow_symlinks=False):
            path.unlink(missing_ok=True)
        elif not (any(path.iterdir()) or path.is_mount()):
            path.rmdir()


def erase_instance(folder: Path, instance: Instance) -> None:
    """Delete a stopped instance's data and files, except for its record and its supervisor's."""
    _erase(folder, _layout_of(instance))


def erase_broker(folder: Path, node: Node) -> None:
    """Delete a stopped broker's data and files."""
    _erase(folder, _Layout(_files_of(node).__contains__, {node.name: _LOG_DIRECTORY}.get))


def users_files(folder: Path, instance: Instance) -> list[Path]:
    """Return the files, links and whole directories that :func:`erase_instance` keeps."""
    kept = []
    for entry, is_own in _walk(folder, _layout_of(instance)):
        path = Path(entry)
        goes_later = path.parent == folder and is_kept_until_the_end(path)
        if not (is_own or goes_later or path.name == LOST_AND_FOUND):
            kept.append(path)
    return kept


def require_erasable(folder: Path, instance: Instance) -> None:
    """Raise InstanceError if :func:`erase_instance` would leave data or secrets elsewhere."""
    try:
        places = {*_linked(folder, _layout_of(instance)), *_other_log_directories(folder, instance)}
    except OSError as error:
        raise InstanceError(
            tr(
                "Nothing was deleted, because the files of %(name)s cannot be read: %(error)s",
                name=instance.name,
                error=error,
            )
        ) from None
    if places:
        raise InstanceError(
            tr(
                "Nothing was deleted, because files of %(name)s would remain in %(paths)s. Freeze "
                "the instance, remove them yourself, and delete it again",
                name=instance.name,
                paths=enumeration(sorted(map(str, places))),
            )
        )


def _linked(directory: Path, layout: _Layout) -> Iterator[Path]:
    """Yield the targets of links that stand for Kavka's directories, if they hold its files."""
    for path in map(Path, _entries(directory)):
        inner = layout.subdirectory(path.name)
        if inner is None or not paths.is_dir(path):
            continue
        if not paths.is_symlink(path):
            yield from _linked(path, inner)
        elif any(
            is_own and entry.is_file(follow_symlinks=False) for entry, is_own in _walk(path, inner)
        ):
            yield path.resolve()


def _other_log_directories(folder: Path, instance: Instance) -> Iterator[Path]:
    """Yield the used log directories that the user has chosen in the brokers' files."""
    own = {(folder / node.name).resolve() for node in instance.nodes}
    for node in instance.nodes:
        settings = instance.settings
        with suppress(InstanceError):  # a deletion that has failed can have removed the file
            settings = files.read_settings(folder, node)
        for each in settings.get("log.dirs", "").split(","):
            path = Path(each.strip()).resolve()
            if each.strip() and path not in own and paths.exists(path / META_FILE):
                yield path
