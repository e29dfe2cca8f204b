"""The environment and the packages that the Containerfile gives to the broker, and its paths."""

import re
import shlex
from pathlib import Path

from kavka.config import image_files, images, load, volumes
from kavka.storage.directories import meta
from tests.support.broker_process import free_port


def image_environment() -> dict[str, str]:
    """Return the variables of the Containerfile's ENV instructions."""
    text = (Path(__file__).parents[2] / "Containerfile").read_text().replace("\\\n", " ")
    words = shlex.split(" ".join(re.findall(r"^ENV (.*)", text, re.MULTILINE)))
    return dict(word.split("=", 1) for word in words)


def move_image_files(monkeypatch, directory: Path) -> None:
    """Look for the files of Kafka's images in ``directory``: this machine may have Kafka."""
    monkeypatch.setattr(image_files, "BASE_FILE", str(directory / "base.properties"))
    monkeypatch.setattr(image_files, "APPENDED_FILE", str(directory / "kafka.properties"))
    monkeypatch.setattr(image_files, "UNREAD_FILES", (str(directory / "unread.properties"),))
    monkeypatch.setattr(image_files, "SCRIPTS", (str(directory / "*.sh"),))
    monkeypatch.setattr(image_files, "LOGGING_FILES", (str(directory / "*log4j*"),))


class Container:
    """The image's paths under a directory."""

    def __init__(self, root, monkeypatch):
        self.root = root
        self.own = root / "own"
        self.base, self.appended = root / "base.properties", root / "kafka.properties"
        self.listener = f"PLAINTEXT://127.0.0.1:{free_port()}"
        move_image_files(monkeypatch, root)
        self.shared, self.bitnami = root / "shared.properties", root / "bitnami.properties"
        self.unread = root / "unread.properties"
        monkeypatch.setattr(images, "BITNAMI_FILE", str(self.bitnami))
        monkeypatch.setattr(images, "MOUNTED_FILES", (str(self.shared), str(self.bitnami)))
        monkeypatch.setattr(images, "JAAS_FILES", (str(root / "kafka_jaas.conf"),))
        monkeypatch.setattr(images, "CERTS_DIRS", (str(root),))
        monkeypatch.setattr(volumes, "MOUNT_TABLE", str(root / "mountinfo"))
        monkeypatch.setattr(volumes, "DATA_DIRECTORIES", {"/kafka": str(root / "kafka-logs")})

    def mount(self, point, kind="ext4"):
        with (self.root / "mountinfo").open("a") as file:
            file.write(f"1 2 3:4 /a {point} rw,relatime - {kind} /dev/vda rw\n")

    def add_data(self, directory=None, files=(meta.BOOT, volumes.STORE_FILE)):
        directory = directory or self.own
        directory.mkdir()
        (directory / meta.META_PROPERTIES).write_text("version=0\nbroker.id=1\n")
        for name in files:
            (directory / name).touch()

    def environment(self):
        return {
            **image_environment(),
            "KAVKA_DEFAULT_LOG_DIRS": str(self.own),
            "KAVKA_DEFAULT_LISTENERS": self.listener,
        }

    def start(self, *lines, file=None, config=None, **variables):
        """Load the settings as ``kavka serve`` does. Return them, and keep the messages."""
        if lines:
            (file or self.base).write_text("\n".join(lines))
        environment = {**self.environment(), **variables}
        loaded, used = load.read_for_start(config, environment, (), kafka_env=False)
        self.log = "\n".join((*used.notes, *loaded.warnings))
        self.adopted = used.adopted
        return loaded.config


def pinned_requirements() -> list[str]:
    """Return the image's Python packages as ``name==version``."""
    lines = (Path(__file__).parents[2] / "image-requirements.txt").read_text().splitlines()
    return [line for line in lines if not line.startswith("#")]
