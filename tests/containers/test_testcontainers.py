"""The Kafka modules of Testcontainers start the image, in Python, Java, Go and Node."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.containers import clients
from tests.containers.podman import ENVIRONMENT, IMAGE, cached, from_conda, podman, run
from tests.support.prerequisites import unavailable

pytestmark = pytest.mark.long

MODULES = Path(__file__).with_name("modules")


def built(language, *command, **options):
    """Return a copy of a language's program, in which ``command`` has run."""

    def build(path):
        shutil.copytree(MODULES / language, path, dirs_exist_ok=True)
        run(*command, cwd=path, **options)

    files = sorted(each for each in (MODULES / language).iterdir() if each.is_file())
    return cached(language, [each.read_bytes() for each in files], build)


def python_program():
    path = built("python", sys.executable, "-m", "pip", "install", "-t.", "-rrequirements.txt")
    return [sys.executable, path / "main.py"]


def java_program():
    path = built(
        "java", "mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=jars"
    )
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", path / "jars" / "*", path / "Main.java"]


def go_program():
    go = shutil.which("go") or from_conda("go", "go-nocgo>=1.24")  # Debian's is too old
    return [built("go", go, "build", "-o", "main", ".") / "main"]


def node_program():
    node = from_conda("node", "nodejs>=22.22")  # the module needs a newer Node than Debian has
    search_path = {"PATH": f"{node.parent}:{os.environ['PATH']}"}
    return [node, built("node", "npm", "install", "--ignore-scripts", env=search_path) / "main.js"]


PROGRAMS = {"python": python_program, "java": java_program, "go": go_program, "node": node_program}


@pytest.fixture(scope="session")
def programs(machine, request):
    """The command of each language that is selected and installed.

    The scope makes pytest download them before the engine's fixture takes the network away.
    """
    has_java = shutil.which("javac") and shutil.which("mvn")
    selected = (each for each in request.session.items if each.path == Path(__file__))
    languages = {each.callspec.params["language"] for each in selected}
    return {name: PROGRAMS[name]() for name in languages if name != "java" or has_java}


@pytest.mark.parametrize(
    ("language", "image", "mode"),
    [
        ("python", IMAGE, "zookeeper"),
        ("python", "localhost/kavka:8.0.0", "kraft"),
        ("java", "docker.io/apache/kafka:kavka", "apache"),
        ("java", IMAGE, "confluent"),
        ("java", IMAGE, "zookeeper"),
        ("go", IMAGE, "kraft"),
        # Node's module takes the tag for Confluent's version, and uses KRaft from 8.0.0 on.
        ("node", "localhost/kavka:7.6.0", "plaintext"),
        ("node", "localhost/kavka:8.0.0", "plaintext"),
        ("node", "localhost/kavka:7.6.0", "sasl"),
        ("node", "localhost/kavka:8.0.0", "sasl"),
    ],
)
def test_a_module_starts_the_image(programs, engine, secrets, tmp_path, language, image, mode):
    if language not in programs:
        unavailable("needs javac and mvn")
    podman("tag", IMAGE, image)
    arguments = [image.removeprefix("docker.io/"), mode]
    client = {}
    if mode == "sasl":
        arguments.append(secrets / "broker.p12")
        client = clients.sasl("SASL_SSL", "SCRAM-SHA-512")
        client["ssl.ca.location"] = str(secrets / "ca.pem")
    with (
        (tmp_path / "stderr").open("w") as stderr,
        subprocess.Popen(
            [*programs[language], *arguments],
            env={**os.environ, **ENVIRONMENT},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=stderr,
            text=True,
        ) as process,
    ):
        line = next((each for each in process.stdout if each.startswith("address=")), None)
        assert line is not None, (tmp_path / "stderr").read_text()[-6000:]
        client["bootstrap.servers"] = line.strip().removeprefix("address=")
        clients.produce(client, b"first")
        assert clients.consume_one(client) == b"first"
        log = podman("logs", "--latest")
        assert "WARNING" not in log and "unknown" not in log, log
        process.communicate("")
    assert process.returncode == 0
