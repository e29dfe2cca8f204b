"""The page that exports and imports the list of topics."""

from starlette.responses import Response

from kavka.management.api.topic_lists import ImportResults, TopicListUpload, import_
from kavka.management.http.routes import Call, get, post
from kavka.management.http.signature import parse_upload
from kavka.management.web.page import form_error, page
from kavka.protocol.errors import ErrorCode


@get("/topics:transfer")
async def show(call: Call) -> Response:
    """Show the export links and the import form."""
    return _render(call)


@post("/topics:transfer")
async def submit(call: Call) -> Response:
    """Create the topics of an uploaded list."""
    try:
        upload = parse_upload(await call.files(is_page=True), TopicListUpload)
        imported = await import_(call, upload)
    except Exception as failure:
        return _render(call, error=form_error(failure))
    return _render(call, imported)


def _render(call: Call, imported: ImportResults | None = None, error: str = "") -> Response:
    created, existing, failed = [], [], []
    for each in imported.results if imported else ():
        if each.error is None:
            created.append(each.name)
        elif each.error.code == ErrorCode.TOPIC_ALREADY_EXISTS.name:
            existing.append(each.name)
        else:
            failed.append(each)
    return page(
        call,
        "topic_lists",
        created=created,
        existing=existing,
        failed=failed,
        warnings=imported.warnings if imported else [],
        error=error,
    )
