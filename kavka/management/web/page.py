"""Page rendering with Jinja, flash messages, confirmation pages and static files.

Pages extend ``frame.html`` and are built from the macros in ``components.html``. Scripts add the
interaction, such as sorting, dialogs and auto-refresh. Templates escape all user-supplied values.
After a form is submitted, the redirect URL has a ``note`` parameter that selects a flash message
from :data:`NOTES`.
"""

from collections.abc import Mapping
from functools import cache, partial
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
from kavka.management.http.visibility import NO_SUMS, Visibility
from kavka.management.problems import Problem
from kavka.management.web import formats
from kavka.management.web.cluster_name import cluster_label
from kavka.management.web.form_errors import error_text
from kavka.management.web.languages import LANGUAGES, catalogue, language_of
from kavka.management.web.menu import MENU, entry_of
from kavka.management.web.metric_charts import RecentCharts
from kavka.management.web.page_access import may_open
from kavka.management.web.template_contexts import PageContext, rendering
from kavka.runtime.texts import Text, tr, translate
from kavka.runtime.tracebacks import without_frames

_HERE: Final = Path(__file__).parent
_TYPES: Final = {".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
_FOREVER: Final = "public, max-age=31536000, immutable"
_NOTE: Final = "note"
_THEMES: Final = ("light", "dark")

NOTES: Final = {
    "created": tr("Created."),
    "known": tr("The subject already has this schema, so no version was added."),
    "deleted": tr("Deleted."),
    "role-kept": tr(
        "The password was removed. The role was kept, so that nothing opens to everyone."
    ),
    "token-shown": tr(
        "The token was already created. If you did not copy it, revoke it and create another."
    ),
    "task": tr("Submitted. Long-running work continues as a task."),
    "changed": tr("Changes saved."),
    "unchanged": tr("There were no changes to save."),
    "partitions": tr("Partitions added. Consumers will discover them within a few minutes."),
    "sent": tr("Message sent."),
    "reset": tr("Offsets reset."),
    "purged": tr("Topic purged."),
    "aborted": tr("Transaction aborted."),
    "elected": tr("Election completed."),
    "moving": tr("Reassignment started."),
    "cancelled": tr("Reassignment cancelled. The partitions keep their original replicas."),
}

_LABELS: Final = {
    "critical": tr("critical"),
    "major": tr("major"),
    "minor": tr("minor"),
    "info": tr("info"),
    "raw": tr("latest value"),
    "average": tr("average"),
    "maximum": tr("maximum"),
    "minimum": tr("minimum"),
    "sum": tr("sum"),
    "done": tr("done"),
    "failed": tr("failed"),
    "denied": tr("denied"),
}
"""Display names of alarm levels, statistics and audit results, for the ``label`` filters."""


def page(
    call: Call, template: str, *, status: int = 200, allowed: Visibility = NO_SUMS, **values: Any
) -> Response:
    """Render a template in the user's language. Charts of sums appear only if ``allowed``."""
    language = page_language(call)
    environment = _environment(language)
    here = call.request.url.path
    theme = call.request.cookies.get("kavka-theme")
    shared = {
        "call": call,
        "form_token": Markup(
            f'<input type="hidden" name="{FORM_TOKEN}" value="{call.form_token}">'
        ),
        "here": here,
        "may_open": partial(may_open, call),
        "recent_charts": RecentCharts(call.app, allowed),
    }
    with rendering():
        text = environment.get_template(f"{template}.html").render(
            **values,
            **shared,
            allowed=allowed,
            cluster_label=cluster_label(call),
            language=language,
            languages=LANGUAGES,
            menu=[
                (heading, [each for each in entries if may_open(call, each.path)])
                for heading, entries in MENU
            ],
            menu_entry=entry_of(here),
            note=_note(call),
            notices=_notices(call),
            theme=theme if theme in _THEMES else None,
            ui=environment.get_template("components.html").make_module(shared),
            version=__version__,
        )
    response = HTMLResponse(formats.escape_bidi_controls(text), status)
    if "lang" in call.query:
        response.set_cookie("lang", language, samesite="strict", max_age=31_536_000)
    return response


def _note(call: Call) -> str | None:
    """Return the flash message. A form is sent to its page's URL, which can name an earlier one."""
    return NOTES.get(call.query.get(_NOTE, "")) if call.request.method == "GET" else None


def page_language(call: Call) -> str:
    """Return the language that the user chose, or else the one that the browser prefers."""
    return language_of(call.query.get("lang") or call.request.cookies.get("lang"), call.request)


def redirect(path: str, note: str) -> Response:
    """Redirect to ``path`` after a successful form submission, with the flash message ``note``."""
    assert note in NOTES, note
    return RedirectResponse(f"{path}{'&' if '?' in path else '?'}{_NOTE}={note}", 303)


async def confirmation_page(
    call: Call, action: str, names: list[str], effect: str
) -> Response | None:
    """Return a page that asks the user to confirm a destructive action.

    The page submits the same form again with the additional field ``sure``. If the request already
    has that field, the user has confirmed, and this function returns None. The page does not
    contain the form's password, but asks for it again.
    """
    fields = await call.fields()
    if "sure" in fields:
        return None
    return page(call, "confirm", action=action, names=names, effect=effect, fields=fields)


def form_error(error: Exception) -> str:
    """Return the error message to show above a form, and mark the request as failed.

    Re-raises ``error`` if it is a bug or a server error (5xx).
    """
    from kavka.management.problems import problem_of

    problem = problem_of(error)
    if problem is None or problem.status >= 500:
        raise error
    without_frames(error)
    auditing.set_failed(problem)
    return error_text(problem)


def problem_page(call: Call, problem: Problem) -> Response:
    """Render an error page."""
    return page(
        call, "problem", status=problem.status, problem=problem, message=error_text(problem)
    )


@cache
def _environment(language: str) -> Environment:
    """Return the Jinja environment that renders pages in ``language``.

    The environment translates every ``tr()`` message that a template outputs.
    """
    translations = catalogue(language)

    def translated(value: object) -> object:
        return translate(value, translations) if isinstance(value, Text) else value

    environment = Environment(
        loader=FileSystemLoader(_HERE / "templates"),
        autoescape=True,
        finalize=translated,
        trim_blocks=True,
        lstrip_blocks=True,
        undefined=StrictUndefined,
    )
    environment.context_class = PageContext
    environment.filters.update(
        bytes=formats.size,
        count=formats.count,
        label=lambda value: _LABELS.get(value, value),
        labelled=lambda values: [(each, _LABELS.get(each, each)) for each in values],
        ranges=formats.ranges,
        rate=formats.rate,
        segment=segment,
        share=formats.share,
        time=formats.time,
        duration=formats.duration,
        setting_hint=formats.setting_hint,
        pretty=formats.pretty,
    )
    environment.globals.update(_=tr, static=_static, with_query=_with_query)
    return environment


def _with_query(query: Mapping[str, str], **changes: object) -> str:
    """Return the current query string with ``changes`` applied. None removes a parameter."""
    parameters = {name: value for name, value in query.items() if name != _NOTE}
    for name, value in changes.items():
        parameters.pop(name, None)
        if value is not None:
            parameters[name] = str(value)
    return f"?{urlencode(parameters)}"


# -- static files ---------------------------------------------------------------------------


@cache
def _file(name: str) -> tuple[bytes, str]:
    data = (_HERE / "static" / name).read_bytes()
    return data, sha256(data).hexdigest()[:12]


def _static(name: str) -> str:
    """Return a static file's URL. It includes a content hash, so browsers can cache it forever."""
    return f"/static/{name}?{_file(name)[1]}"


@get("/static/{name}", needs_login=False)
async def static(call: Call, name: str) -> Response:
    """Serve a static file."""
    if name not in {path.name for path in (_HERE / "static").iterdir()}:
        raise Problem(404, "NO_SUCH_PATH", tr("File not found"))
    data, _ = _file(name)
    return Response(data, media_type=_TYPES[Path(name).suffix], headers={"cache-control": _FOREVER})


def _notices(call: Call) -> list[str]:
    """Return the warnings above a page whose data may be incomplete or outdated in an outage."""
    if call.optional_user is None:
        return []
    found: list[str] = []
    if call.lacks_zookeeper:
        found.append(
            tr("ZooKeeper is not responding. This page shows cached data, and changes will fail.")
        )
    sampler = call.app.metrics.sampler
    if missing := sorted(call.unresponsive.union(sampler.missing())):
        found.append(
            tr(
                "Broker %(ids)s did not respond to the last check, so this page may be incomplete.",
                ids=", ".join(map(str, missing)),
            )
        )
    elif sampler.lacks_groups():
        found.append(
            tr("Some groups were unavailable in the last check, so lag may be incomplete.")
        )
    return found
