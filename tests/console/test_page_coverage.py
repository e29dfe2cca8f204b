"""Every change that the REST API offers can be made on a console page."""

import re

from kavka.management.api.resources import all_routes
from kavka.management.application import page_routes

PAGE_OF = {
    "/acls(:delete)?": "/access/acls",
    "/alarm-rules/{rule}": "/alarms/rule",
    "/alarms/{alarm}:acknowledge": "/alarms",
    "/brokers/{broker}/configs": "/brokers/{broker}/settings",
    "/certificates": "/access/certificates:replace",
    "/heartbeat": "/alarms/channels",
    "/channels/{channel}(:test)?": "/alarms/channels",
    "/console:restart|/exports|/tasks(/{task}(:cancel)?)?": "/tasks",
    "/elections": "/elections",
    "/failed-instances(/{instance})?|/instances(:act)?": "/instances",
    "/groups/{group}(/offsets:(reset|delete))?": "/consumers/{group}",
    "/groups/{group}/configs": "/consumers/{group}/settings",
    "/instances/{instance}(:extend)?": "/instances/{instance}",
    "/instances/{instance}/retention": "/instances/{instance}/retention",
    "/listeners/{listener}(/sources|/users|/addresses|:probe)": "/access/listeners/{listener}",
    "/manager-password|/roles/{user}|/users/{user}": "/access/users",
    "/principals/{principal}/acls:preset": "/access/acls/{principal}",
    "/public-access|/source-sets": "/access/listeners",
    "/quotas": "/access/quotas",
    "/reassignments(:plan|:cancel)?": "/reassignments",
    "/session": "/login",
    "/tokens(/{token}|:all)?": "/access/tokens",
    "/topics(:delete|/{topic})?": "/topics",
    "/topics/{topic}/configs": "/topics/{topic}/settings",
    "/topics/{topic}/partitions": "/topics/{topic}",
    "/topics/{topic}/records": "/topics/{topic}/messages",
    "/topics/{topic}/records:purge": "/topics/{topic}/purge",
    "/topics:import": "/topics:transfer",
    "/topics:retention": "/topics:retention",
    "/transactions/{transaction}:terminate": "/transactions/{transaction}",
    "/transactions:abort": "/transactions:hanging",
}
"""For each pattern of API paths, the path to which the console posts the equivalent form."""

FOR_SCRIPTS = {
    "/alarms:evaluate",  # the page shows the evaluation that runs every minute
    "/reassignments:progress",  # only reads; the page lists the running reassignments
}


def test_every_changing_route_has_a_form() -> None:
    pages = page_routes()
    assert set(PAGE_OF.values()) <= {each.path for each in pages if each.method == "POST"}
    changing = {each.path for each in all_routes() if each.method != "GET"}
    covered = {path for path in changing for each in PAGE_OF if re.fullmatch(each, path)}
    assert changing - covered == FOR_SCRIPTS
