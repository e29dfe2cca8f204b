"""The page of API tokens. An admin sees those of all users."""

from starlette.responses import Response

from kavka.management.api.tokens import NewToken, create, list_all, list_tokens, revoke
from kavka.management.http.permissions import has_role
from kavka.management.http.routes import Call, get, post
from kavka.management.web.forms import converted
from kavka.management.web.page import confirmation_page, form_error, page, redirect
from kavka.runtime.texts import tr

_PATH = "/access/tokens"


@get(_PATH)
async def show(call: Call) -> Response:
    """List the user's tokens."""
    return await _render(call)


async def _render(call: Call, error: str = "", secret: str = "") -> Response:
    list_ = list_all if await has_role(call, "admin") else list_tokens
    tokens = (await list_(call)).tokens
    return page(call, "tokens", tokens=tokens, error=error, secret=secret)


@post(_PATH)
async def submit(call: Call) -> Response:
    """Create a token and show its secret once, or revoke a token."""
    fields = await call.form()
    try:
        if fields.get("do") == "revoke":
            effect = tr("Scripts that use this token will be rejected.")
            if confirmation := await confirmation_page(
                call, tr("Revoke"), [fields.get("label", "")], effect
            ):
                return confirmation
            await revoke(call, fields.get("token", ""))
            return redirect(_PATH, "deleted")
        inputs = {name: fields.get(name, "").strip() for name in ("label", "days")}
        created = await create(call, converted(inputs, NewToken))
    except Exception as failure:
        return await _render(call, form_error(failure))
    call.response_to_repeats = redirect(_PATH, "token-shown")
    return await _render(call, secret=created.token)
