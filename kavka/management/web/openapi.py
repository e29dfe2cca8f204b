"""The API reference page, rendered from the OpenAPI description."""

import msgspec
from starlette.responses import Response

from kavka.management.api.openapi import description
from kavka.management.http.routes import Call, get
from kavka.management.web.page import page


@get("/docs", needs_login=False)
async def paths(call: Call) -> Response:
    """List every API path with its summary."""
    return page(call, "api", paths=msgspec.json.decode(description())["paths"])
