"""How pages are made: templates in ``templates/``, one style sheet, one small script.

A page works without the script, which only refreshes numbers, shows times in the browser's zone and
copies texts. Whatever users chose is text: templates escape it. What a form has done is told on the
page after it, by a note in the address that is looked up in :data:`NOTES`.
"""

from collections.abc import Mapping
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup
from starlette.responses import HTMLResponse, RedirectResponse, Response

from kavka import __version__
from kavka.management.http import auditing
from kavka.management.http.routes import FORM_TOKEN, Call, get
from kavka.management.http.signature import segment
from kavka.management.problems import Problem
from kavka.management.web import formats
from kavka.management.web.languages import LANGUAGES, language_of, translator

_HERE: Final = Path(__file__).parent
_TYPES: Final = {".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
_FOREVER: Final = "public, max-age=31536000, immutable"
_NOTE: Final = "note"

MENU: Final = (
    ("/", "Cluster"),
    ("/brokers", "Brokers"),
    ("/topics", "Topics"),
    ("/messages", "Messages"),
    ("/consumers", "Consumers"),
    ("/elections", "Preferred Replica Election"),
    ("/reassignments", "Reassign Partitions"),
    ("/tasks", "Tasks"),
    ("/monitoring", "Monitoring"),
    ("/alarms", "Alarms"),
    ("/capacity", "Capacity"),
    ("/instances", "Instances"),
    ("/access", "Access"),
    ("/audit", "Audit"),
)
"""Each entry leads to a page."""

NOTES: Final = {
    "created": "Created.",
    "deleted": "Deleted.",
    "task": "Done. What takes long goes on as a task.",
    "changed": "Changed.",
    "partitions": "Done. Consumers find the new partitions within some minutes.",
    "sent": "The message was sent.",
    "reset": "The offsets were reset.",
    "elected": "The election is done.",
    "moving": "The partitions are on their way.",
    "cancelled": "Cancelled: the partitions stay where they were.",
}


def page(call: Call, template: str, *, status: int = 200, **values: Any) -> Response:
    """A page of a template."""
    language = language_of(call.query.get("lang") or call.request.cookies.get("lang"), call.request)
    text = (
        _environment()
        .get_template(f"{template}.html")
        .render(
            **values,
            _=translator(language),
            call=call,
            form_token=Markup(
                f'<input type="hidden" name="{FORM_TOKEN}" value="{call.form_token}">'
            ),
            here=call.request.url.path,
            language=language,
            languages=LANGUAGES,
            menu=MENU,
            missing_brokers=_missing(call),
            note=NOTES.get(call.query.get(_NOTE, "")),
            version=__version__,
        )
    )
    response = HTMLResponse(formats.with_marks_named(text), status)
    if "lang" in call.query:
        response.set_cookie("lang", language, samesite="strict", max_age=31_536_000)
    return response


def _missing(call: Call) -> list[int]:
    return sorted(call.absent.union(call.house.figures.sampler.missing())) if call.person else []


def done(path: str, note: str) -> Response:
    """After a form: go on to a page that tells what was done."""
    assert note in NOTES, note
    return RedirectResponse(f"{path}{'&' if '?' in path else '?'}{_NOTE}={note}", 303)


async def unconfirmed(call: Call, action: str, names: list[str], effect: str) -> Response | None:
    """The page that asks before a form does harm, and sends it again; None once it has."""
    fields = await call.fields()
    if "sure" in fields:
        return None
    return page(call, "confirm", action=action, names=names, effect=effect, fields=fields)


def complaint(error: Exception) -> str:
    """What to say above a form that was not done. Raises ``error`` again if it is a defect."""
    from kavka.management.problems import problem_of

    problem = problem_of(error)
    if problem is None or problem.status >= 500:
        raise error
    auditing.failed(problem)
    return problem.message


def problem_page(call: Call, problem: Problem) -> Response:
    """A problem for people."""
    return page(call, "problem", status=problem.status, problem=problem)


@cache
def _environment() -> Environment:
    made = Environment(
        loader=FileSystemLoader(_HERE / "templates"),
        autoescape=True,
        trim_blocks=True,
        lstrip_blocks=True,
        undefined=StrictUndefined,
    )
    made.filters.update(
        bytes=formats.size,
        count=formats.count,
        ranges=formats.ranges,
        rate=formats.rate,
        segment=segment,
        share=formats.share,
        time=formats.time,
        duration=formats.duration,
        meaning=formats.meaning,
        pretty=formats.pretty,
    )
    made.globals.update(static=_static, with_query=_with_query)
    return made


def _with_query(given: Mapping[str, str], **changes: object) -> str:
    """The query of this page with some parameters changed; None takes one away."""
    kept = {name: value for name, value in given.items() if name != _NOTE}
    for name, value in changes.items():
        kept.pop(name, None)
        if value is not None:
            kept[name] = str(value)
    return f"?{urlencode(kept)}"


# -- style sheet and script -----------------------------------------------------------------


@cache
def _file(name: str) -> tuple[bytes, str]:
    data = (_HERE / "static" / name).read_bytes()
    return data, sha256(data).hexdigest()[:12]


def _static(name: str) -> str:
    """The address of a file, another one whenever it changes: so browsers may keep it."""
    return f"/static/{name}?{_file(name)[1]}"


@get("/static/{name}", needs_login=False)
async def static(call: Call, name: str) -> Response:
    """The files that pages use."""
    if name not in {path.name for path in (_HERE / "static").iterdir()}:
        raise Problem(404, "NO_SUCH_PATH", "There is no such file")
    data, _ = _file(name)
    return Response(data, media_type=_TYPES[Path(name).suffix], headers={"cache-control": _FOREVER})


ROUTES = (static,)
