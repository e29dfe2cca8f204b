"""Helpers that run the Java tools of several Kafka releases, which Maven downloads.

Starting a JVM takes longer than running most tools, so the tools of one release share a JVM.
"""

import fcntl
import functools
import hashlib
import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.java.maven import LIBRARIES, write_project
from tests.java.tools import Tools
from tests.platforms.environments import from_conda_forge
from tests.support.prerequisites import require_programs

HERE = Path(__file__).parent
CACHE = HERE.parent.parent / ".java"
_PROJECT = CACHE / "maven"

RELEASES = ("4.3", "2.3", "1.1", "0.11", "0.10")
CLOSING = ("0.10",)
"""Releases whose tools always exit the JVM, and therefore cannot share one."""
_ON_OLD_JAVA = ("2.3", "1.1", "0.11", "0.10")
"""Releases whose SASL code calls ``Subject.getSubject``, which throws from Java 23 on."""
_LAST_OLD_JAVA = 22

# Verifying the bytecode of released jars only slows class loading. The flag causes a warning.
NO_VERIFICATION = ("-XX:-PrintWarnings", "-Xverify:none")
# The tools are short-lived, so the optimizing compiler and a large heap only slow their startup.
_QUICK_COMPILER = "-XX:TieredStopAtLevel=1"
JVM_FLAGS = (
    _QUICK_COMPILER,
    "-XX:+UseSerialGC",
    "-Xshare:auto",
    "-Xmx256m",
    "-XX:MetaspaceSize=128m",  # loading classes would otherwise cause full collections
    *NO_VERIFICATION,
    "-Xlog:disable",  # keeps class archive warnings out of the tool's output
)


@functools.cache
def java_for(release: str) -> str:
    """Return a ``java`` that can run a release: the machine's, or else one from conda-forge."""
    require_programs("java")
    if release not in _ON_OLD_JAVA or _installed_version() <= _LAST_OLD_JAVA:
        return "java"
    with _cache_lock():
        return str(from_conda_forge("openjdk=17") / "bin/java")


@functools.cache
def _installed_version() -> int:
    shown = subprocess.run(["java", "-version"], capture_output=True, text=True, check=True).stderr
    return int(re.findall(r'version "(\d+)', shown)[0])


@functools.cache
def class_path(release: str) -> str:
    """Return the class path of a release's tools, which the first call downloads."""
    fetch(release)
    return _listing(release).read_text()


def _listing(release: str) -> Path:
    return _PROJECT / release / "classpath"


def _is_fetched(release: str) -> bool:
    listing = _listing(release)
    jars = listing.read_text() if listing.exists() else ""
    versions = ("/{1}/{2}/".format(*each.split(":")) for each in LIBRARIES[release])
    return all(each in jars for each in versions) and all(map(os.path.exists, jars.split(":")))


@contextmanager
def _cache_lock() -> Iterator[None]:
    """Lock the cache, because the tests may run in several processes."""
    CACHE.mkdir(exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def fetch(*releases: str) -> None:
    """Download those of the releases that are missing, in one run of Maven."""
    with _cache_lock():
        missing = [each for each in releases if not _is_fetched(each)]
        if not missing:
            return
        require_programs("java", "mvn")
        write_project(_PROJECT, missing)
        flags = (_QUICK_COMPILER, *NO_VERIFICATION, os.environ.get("MAVEN_OPTS", ""))
        done = subprocess.run(
            ["mvn", "-q", "-B", "dependency:build-classpath", "-Dmdep.outputFile=classpath"],
            cwd=_PROJECT,
            env={**os.environ, "MAVEN_OPTS": " ".join(flags)},
            capture_output=True,
            text=True,
            timeout=600 * len(missing),
        )
    if done.returncode != 0:
        pytest.fail(f"Maven cannot fetch Kafka {', '.join(missing)}: {done.stdout[-500:]}")


@functools.cache
def own_classes() -> Path:
    """Compile this directory's programs against the newest release; return their class path."""
    used = class_path(RELEASES[0])
    sources = sorted(HERE.glob("*.java"))
    mark = hashlib.sha256(b"".join(map(Path.read_bytes, sources))).hexdigest()[:16]
    classes = CACHE / f"classes-{mark}"
    compiler = ("-cp", class_path("compiler"), "org.eclipse.jdt.internal.compiler.batch.Main")
    with _cache_lock():
        if not classes.exists():
            made = CACHE / "classes-half-done"
            shutil.rmtree(made, ignore_errors=True)
            # The programs also run with the releases in _ON_OLD_JAVA.
            options = ("-17", "-proc:none", "-nowarn", "-cp", used, "-d", made)
            subprocess.run(["java", *JVM_FLAGS, *compiler, *options, *sources], check=True)
            made.rename(classes)
    return classes


@functools.cache
def _archive(release: str) -> Path:
    """Return the path of a release's class data sharing (CDS) archive.

    Class loading takes half of a tool's run time. The first tool of a release that exits normally
    writes the archive, and later ones use it.
    """
    jvm = Path(shutil.which(java_for(release)) or "java").resolve()
    mark = hashlib.sha256(f"{jvm} {class_path(release)}".encode()).hexdigest()[:16]
    return CACHE / f"{release}-{mark}.jsa"


def own_command(program: str, *arguments: str, release: str = RELEASES[0]) -> list[str]:
    """Return the command line for a Java program from this directory."""
    classes = f"{class_path(release)}:{own_classes()}"
    return _command(release, classes, program, *arguments)


def command(
    release: str, main_class: str, *arguments: str, ahead: str = "", flags: Sequence[str] = ()
) -> list[str]:
    """Return the command line for a tool.

    ``ahead`` is prepended to the release's class path. ``flags`` replace the JVM's options for a
    quick start.
    """
    classes = f"{ahead}:{class_path(release)}" if ahead else class_path(release)
    return _command(release, classes, main_class, *arguments, flags=flags)


def _quick_start_flags(release: str) -> Sequence[str]:
    archive = _archive(release)
    return (*JVM_FLAGS, f"-XX:SharedArchiveFile={archive}") if archive.exists() else JVM_FLAGS


def _command(
    release: str, classes: str, main_class: str, *arguments: str, flags: Sequence[str] = ()
) -> list[str]:
    config = HERE / ("log4j2.properties" if release.startswith("4") else "log4j.properties")
    logging = "log4j2.configurationFile" if release.startswith("4") else "log4j.configuration"
    return [
        java_for(release),
        *(flags or _quick_start_flags(release)),
        f"-D{logging}=file:{config}",
        "-cp", classes, main_class, *arguments,
    ]  # fmt: skip


def run_tool(
    release: str,
    main_class: str,
    *arguments: str,
    stdin: str = "",
    timeout: float = 300,
    check: bool = True,
    alone: bool = False,
    ahead: str = "",
) -> subprocess.CompletedProcess[str]:
    """Run a tool to completion and return its exit status and output.

    Pass ``alone`` to use a separate JVM, for a tool that is affected by static state from earlier
    tools or that exits the JVM. ``ahead`` is as in :func:`command`.
    """
    archive = None if ahead or _archive(release).exists() else _archive(release)
    if alone or release in CLOSING or archive:
        line = command(release, main_class, *arguments, ahead=ahead)
        done = _run_alone(line, stdin, timeout, archive)
    else:
        texts = [main_class, *arguments]
        done = subprocess.CompletedProcess(
            texts, *_shared(release, ahead).run(texts, stdin, timeout)
        )
    if check:
        assert done.returncode == 0, f"{main_class}: {done.stdout}\n{done.stderr}"
    return done


_running: dict[tuple[str, str], Tools] = {}


def _shared(release: str, ahead: str) -> Tools:
    """Return the shared JVM for a release's tools, starting it if necessary."""
    known = _running.get((release, ahead))
    if known is not None and known.is_running:
        return known
    line = own_command("Tools", release=release)
    for package in ("java.lang", "sun.security.tools.keytool"):
        line[1:1] = ("--add-opens", f"java.base/{package}=ALL-UNNAMED")
    if ahead:
        at = line.index("-cp") + 1
        line[at] = f"{ahead}:{line[at]}"
    started = _running[release, ahead] = Tools(line)
    return started


def close_tools(idle_seconds: float = 0) -> None:
    """Stop the shared JVMs that have not run a tool for ``idle_seconds``."""
    for key, jvm in list(_running.items()):
        if time.monotonic() - jvm.used_at >= idle_seconds:
            _running.pop(key).close()


def _run_alone(
    line: Sequence[str], stdin: str, timeout: float, archive: Path | None
) -> subprocess.CompletedProcess[str]:
    """Run a tool in a separate JVM, and write the CDS archive if ``archive`` is given."""
    java, *rest = line
    made = archive and archive.with_suffix(f".{os.getpid()}")
    if made:
        rest.insert(0, f"-XX:ArchiveClassesAtExit={made}")
    done = subprocess.run(
        [java, *rest], input=stdin, capture_output=True, text=True, timeout=timeout
    )
    if archive and made and made.exists():
        made.rename(archive)
    return done


def lines(text: str) -> Sequence[str]:
    """Return the non-empty lines."""
    return [line for line in text.splitlines() if line.strip()]
