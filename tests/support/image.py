"""The environment that the Containerfile gives to the broker."""

import re
import shlex
from pathlib import Path


def image_environment() -> dict[str, str]:
    """Return the variables of the Containerfile's ENV instructions."""
    text = (Path(__file__).parents[2] / "Containerfile").read_text().replace("\\\n", " ")
    words = shlex.split(" ".join(re.findall(r"^ENV (.*)", text, re.MULTILINE)))
    return dict(word.split("=", 1) for word in words)
