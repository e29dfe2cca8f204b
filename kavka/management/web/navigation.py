"""Endpoints for the search box and the alarm badge, which every page loads on demand."""

import asyncio
from typing import Final, NamedTuple

import msgspec
from starlette.responses import JSONResponse, Response

from kavka.client.admin.groups import list_groups
from kavka.client.admin.topics import list_topics
from kavka.management.api.alarms import visible_snapshot
from kavka.management.http.permissions import has_role
from kavka.management.http.routes import Call, get
from kavka.management.http.signature import segment
from kavka.management.web.languages import catalogue
from kavka.management.web.menu import ENTRIES
from kavka.management.web.page import page, page_language
from kavka.management.web.page_access import may_open
from kavka.runtime.texts import tr, translate

_MATCHES_MAX: Final = 20


class SearchQuery(msgspec.Struct, forbid_unknown_fields=True):
    """Search query. A name matches if it contains all words of ``q``, ignoring case."""

    q: str = ""


class Match(NamedTuple):
    """A search result."""

    name: str
    kind: str
    icon: str
    url: str


@get("/search")
async def search(call: Call, query: SearchQuery) -> Response:
    """Find topics, groups and pages by name. Names that start with the search text come first."""
    text = query.q.strip().casefold()
    words = text.split()
    matches = [
        each
        for each in await _candidates(call)
        if words and all(word in each.name.casefold() for word in words)
    ]
    matches.sort(key=lambda each: (not each.name.casefold().startswith(text), each.name.casefold()))
    more = max(len(matches) - _MATCHES_MAX, 0)
    return page(call, "search", text=query.q, matches=matches[:_MATCHES_MAX], more=more)


async def _candidates(call: Call) -> list[Match]:
    """Return all topics, groups and pages that the user's search can match."""
    topics, groups = await asyncio.gather(list_topics(call.cluster), list_groups(call.cluster))
    translations = catalogue(page_language(call))
    topic, group, menu_page = tr("Topic"), tr("Group"), tr("Page")
    return [
        *(Match(each.name, topic, "topic", f"/topics/{segment(each.name)}") for each in topics),
        *(Match(each.name, group, "group", f"/consumers/{segment(each.name)}") for each in groups),
        *(
            Match(translate(each.label, translations), menu_page, each.icon, each.path)
            for each in ENTRIES
            if may_open(call, each.path)
        ),
    ]


@get("/alarms:count")
async def alarm_count(call: Call) -> Response:
    """Count the rules with raised alarms, which are the rows of the alarm page."""
    alarms = (await visible_snapshot(call)).open if await has_role(call, "viewer") else []
    return JSONResponse({"raised": len({each.rule for each in alarms if each.state == "raised"})})
