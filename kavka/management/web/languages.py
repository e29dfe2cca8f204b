"""Languages of the console, and their catalogues.

A catalogue such as ``zh.json`` maps message ids to translations. The ids are the English messages
marked with ``tr()`` in Python (see :mod:`kavka.runtime.texts`) and ``_()`` in templates.
"""

import json
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from starlette.requests import Request

ENGLISH: Final = "en"
LANGUAGES: Final = {ENGLISH: "English", "zh": "Chinese"}  # legible without Chinese fonts


def language_of(requested: str | None, request: "Request") -> str:
    """Return the code of the language in which to show a page.

    That is ``requested`` if it is supported, or else the first supported language in the browser's
    Accept-Language header, or else English.
    """
    if requested in LANGUAGES:
        return requested
    for each in request.headers.get("accept-language", "").split(","):
        code = each.partition(";")[0].strip().partition("-")[0].lower()
        if code in LANGUAGES:
            return code
    return ENGLISH


@cache
def catalogue(language: str) -> dict[str, str]:
    """Return a language's translations by message id. The result is empty for English."""
    if language == ENGLISH:
        return {}
    translations: dict[str, str] = json.loads(
        (Path(__file__).parent / f"{language}.json").read_bytes()
    )
    return translations
