"""The environment and the packages that the Containerfile gives to the broker."""

import re
import shlex
from pathlib import Path


def image_environment() -> dict[str, str]:
    """Return the variables of the Containerfile's ENV instructions."""
    text = (Path(__file__).parents[2] / "Containerfile").read_text().replace("\\\n", " ")
    words = shlex.split(" ".join(re.findall(r"^ENV (.*)", text, re.MULTILINE)))
    return dict(word.split("=", 1) for word in words)


def pinned_requirements() -> list[str]:
    """Return the image's Python packages as ``name==version``."""
    lines = (Path(__file__).parents[2] / "image-requirements.txt").read_text().splitlines()
    return [line for line in lines if not line.startswith("#")]
