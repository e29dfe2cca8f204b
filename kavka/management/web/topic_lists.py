"""The page that exports and imports the list of topics."""

from starlette.responses import Response

from kavka.management.api.topic_lists import TopicListUpload, import_
from kavka.management.http.routes import Call, get, post
from kavka.management.http.signature import parse_upload
from kavka.management.web.page import form_error, page


@get("/topics:transfer")
async def show(call: Call) -> Response:
    """Show the export links and the import form."""
    return page(call, "topic_lists", results=[], warnings=[], error="")


@post("/topics:transfer")
async def submit(call: Call) -> Response:
    """Create the topics of an uploaded list."""
    try:
        upload = parse_upload(await call.files(is_page=True), TopicListUpload)
        done = await import_(call, upload)
    except Exception as failure:
        return page(call, "topic_lists", results=[], warnings=[], error=form_error(failure))
    return page(call, "topic_lists", results=done.results, warnings=done.warnings, error="")
