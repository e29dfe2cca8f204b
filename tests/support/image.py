"""The environment and the packages that the Containerfile gives to the broker."""

import re
import shlex
from pathlib import Path

from kavka.config import image_files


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


def pinned_requirements() -> list[str]:
    """Return the image's Python packages as ``name==version``."""
    lines = (Path(__file__).parents[2] / "image-requirements.txt").read_text().splitlines()
    return [line for line in lines if not line.startswith("#")]
