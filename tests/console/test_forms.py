"""Forms save only what their user changed, act once, trim names, and explain their errors."""

import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from kavka.config.limits import CONSOLE_BODY_BYTES_MAX
from tests.console.all_pages import NAME, create_samples
from tests.console.conftest import ANYWHERE
from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.browser import Browser
from tests.support.console_api import API, ended
from tests.support.console_forms import form_in, open_form
from tests.support.console_pages import submit

CHANGED = "changed after the page was loaded"
DELETED = "deleted after the page was loaded"
UNCHANGED = "There were no changes to save."
RULE = {"name": "Late", "figure": "topic_messages_remained", "comparison": ">", "threshold": 5}
MAIL = {"kind": "mail", "server": "127.0.0.1:1", "sender": "a@b.c", "recipients": ["d@e.f"]}


@pytest.fixture(scope="module")
def browser(tmp_path_factory):
    settings = {**ANYWHERE, "schema.registry.listener": f"127.0.0.1:{free_port()}"}
    with running_broker(tmp_path_factory.mktemp("forms") / "data", settings) as broker:
        create_samples(browser := Browser(broker.console))
        yield browser


def api(browser, method, path, body=None):
    response = (
        browser.send(method, API + path, body) if body else browser.request(method, API + path)
    )
    assert response.status < 300, response.text
    return response.text and response.json


def finish_tasks(browser):
    for task in api(browser, "GET", "/tasks")["items"]:
        assert ended(browser, task["id"])["state"] == "success"


def rules(browser):
    return api(browser, "GET", "/alarm-rules")["rules"]


def setting(browser, path, name):
    found = next(e for e in api(browser, "GET", f"{path}/configs")["settings"] if e["name"] == name)
    return found["value"], found["source"]


# -- stale pages ----------------------------------------------------------------------------


def test_a_rule(browser):
    api(browser, "PUT", "/alarm-rules/stale", RULE | {"advice": "one\ntwo"})
    form = open_form(browser, "/alarms/rule?id=stale")
    assert UNCHANGED in form.submit()
    newer = {"advice": "three", "threshold": 7, "enabled": False}
    api(browser, "PUT", "/alarm-rules/stale", RULE | newer)
    form.submit(level="minor")
    assert rules(browser)["stale"].items() >= (newer | {"level": "minor"}).items()
    assert f"Threshold: This was {CHANGED}" in form.submit(threshold="9")
    api(browser, "DELETE", "/alarm-rules/stale")
    assert DELETED in form.submit(level="info")
    assert "stale" not in rules(browser)


@pytest.mark.parametrize("target", [MAIL, {"kind": "webhook", "url": "http://127.0.0.1:1/a"}])
def test_a_channel(browser, target):
    api(browser, "PUT", "/channels/stale", {"name": "Old", "target": target})
    form = open_form(browser, "/alarms/channels?id=stale", "channel")
    assert UNCHANGED in form.submit()
    api(browser, "PUT", "/channels/stale", {"name": "Old", "target": {"kind": "log"}, "days": [1]})
    form.submit(name="New", on_clear=None)
    saved = api(browser, "GET", "/channels")["channels"]["stale"]
    expected = {"name": "New", "target": {"kind": "log"}, "days": [1], "on_clear": False}
    assert saved.items() >= expected.items()
    assert CHANGED in form.submit(password="for the old server")
    api(browser, "DELETE", "/channels/stale")
    assert DELETED in form.submit(name="Again")
    assert api(browser, "GET", "/channels")["channels"] == {}


def test_the_heartbeat(browser):
    page, port = "/alarms/channels", free_port()
    open_form(browser, page, "heartbeat").submit(heartbeat=f"http://127.0.0.1:{port}/")
    setting = open_form(browser, page, "heartbeat")
    deletion = form_in(browser, page, open_form(browser, page).send().text)
    api(browser, "PUT", "/heartbeat", {"url": f"http://localhost:{port}/"})
    assert CHANGED in deletion.submit()
    assert CHANGED in setting.submit(heartbeat=f"http://127.0.0.1:{port}/other")
    assert api(browser, "GET", "/heartbeat")["host"] == "localhost"
    assert "No heartbeat" in form_in(browser, page, open_form(browser, page).send().text).submit()


def test_a_quota(browser):
    def save(**values):
        api(browser, "PUT", "/quotas", {"entity": {"user": "q"}, "values": values})

    save(producer_byte_rate=2048)
    form = open_form(browser, "/access/quotas", "edit", subject="user=q")
    assert UNCHANGED in form.submit()
    save(producer_byte_rate=2 << 20, consumer_byte_rate=5)
    form.submit(request_percentage="12.5")
    [quota] = api(browser, "GET", "/quotas")["items"]
    expected = {"producer_byte_rate": 2 << 20, "consumer_byte_rate": 5, "request_percentage": 12.5}
    assert quota["values"] == expected
    assert CHANGED in form.submit(producer_byte_rate="3")  # the other user changed only the unit
    save(**dict.fromkeys(expected))
    assert DELETED in form.submit(request_percentage="1")
    assert api(browser, "GET", "/quotas")["items"] == []


def test_a_setting(browser):
    path, name = f"/topics/{NAME}", "retention.ms"
    form = open_form(browser, f"{path}/settings", "editor", setting=name)
    assert UNCHANGED in form.submit()
    assert setting(browser, path, name)[1] != "DYNAMIC_TOPIC_CONFIG"
    open_form(browser, f"{path}/settings", "editor", setting=name).submit(value="30")
    assert UNCHANGED in form.submit(again="")
    assert CHANGED in form.submit(value="1")
    assert setting(browser, path, name)[0] == str(30 * 86_400_000)


def test_the_capacity_policy(browser):
    form = open_form(browser, "/capacity", "policy")
    [other] = {"time_base", "produce_reject"} - {form.fields["policy"]}
    open_form(browser, "/capacity", "policy").submit(policy=other, allow_loss="true")
    finish_tasks(browser)
    form.submit(threshold="99")
    finish_tasks(browser)
    [broker] = api(browser, "GET", "/capacity")["brokers"]
    assert (broker["policy"], broker["threshold_percent"]) == (other, 99)


def test_a_listeners_rules_and_the_address_sets(browser):
    page = "/access/listeners/PLAINTEXT"
    form, sets = (
        open_form(browser, page, "sources"),
        open_form(browser, "/access/listeners", "sets"),
    )
    api(browser, "PUT", "/source-sets", {"sets": "office=192.0.2.0/24"})
    api(browser, "PUT", "/listeners/PLAINTEXT/sources", {"deny": ["@office"]})
    wait_for("the rule", lambda: open_form(browser, page, "sources").fields["deny"])
    form.submit(allow="127.0.0.0/8")
    wait_for("the rule", lambda: open_form(browser, page, "sources").fields["allow"])
    assert open_form(browser, page, "sources").fields["deny"] == "@office"
    assert f"Deny: This was {CHANGED}" in form.submit(deny="198.51.100.7")
    assert UNCHANGED in sets.submit()
    assert CHANGED in sets.submit(sets="office=198.51.100.7")


def test_public_access(browser):
    def listeners():
        return {each["name"]: each for each in api(browser, "GET", "/listeners")["listeners"]}

    before = listeners().keys()
    access = {"enabled": True, "addresses": {1: "localhost:19999"}, "ports": {1: free_port()}}
    api(browser, "PUT", "/public-access", access | {"bind": "127.0.0.1"})
    finish_tasks(browser)
    opened, form = listeners(), open_form(browser, "/access/listeners", "public")
    assert "Changes saved." in form.submit(mbits="50")
    assert listeners() == opened
    form = open_form(browser, "/access/listeners", "public")
    api(browser, "PUT", "/public-access", {"enabled": False})
    finish_tasks(browser)
    assert CHANGED in form.submit(mbits="60")
    assert listeners().keys() == before


def test_compatibility_levels(browser):
    open_form(browser, "/schemas:new").submit(subject="s", schema='"int"', do="register")
    for page in ("/schemas", "/schemas/s"):
        form = open_form(browser, page, "level")
        open_form(browser, page, "level").submit(level="FULL")
        assert UNCHANGED in form.submit()
        assert CHANGED in form.submit(level="NONE")
        assert open_form(browser, page, "level").fields["level"] == "FULL"


def test_a_message_does_not_recreate_its_topic(browser):
    api(browser, "POST", "/topics", {"topics": [{"name": "gone"}]})
    form = open_form(browser, "/topics/gone/messages:new")
    api(browser, "DELETE", "/topics/gone")
    assert form.send(value="late").status == 404
    assert browser.get(f"{API}/topics/gone").status == 404


def test_a_reset_does_not_recreate_its_group(browser):
    reset = {"to": {"how": "earliest"}, "topics": {NAME: None}}
    api(browser, "POST", "/groups/gone/offsets:reset", reset)
    form = open_form(browser, "/consumers/gone", "reset")
    api(browser, "DELETE", "/groups/gone")
    assert DELETED in form.submit(do="reset", how="latest", topic=NAME)
    assert "gone" not in [each["name"] for each in api(browser, "GET", "/groups")["items"]]


@pytest.mark.parametrize(
    ("path", "fields"),
    [("/topics", {"topic": "reborn", "do": "delete"}), ("/topics/reborn/purge", {})],
)
def test_a_confirmation_spares_a_new_topic_of_the_same_name(browser, path, fields):
    def create():
        api(browser, "POST", "/topics", {"topics": [{"name": "reborn", "partitions": 1}]})
        api(browser, "POST", "/topics/reborn/records", {"value": "kept"})

    def confirmation():
        return form_in(browser, path, submit(browser, "/topics", path, **fields).text)

    create()
    stale = confirmation()
    api(browser, "DELETE", "/topics/reborn")
    create()
    assert "Topic reborn was created again" in stale.submit()
    assert "kept" in browser.get("/topics/reborn/messages/0/0").text
    confirmation().submit()
    assert "kept" not in browser.get("/topics/reborn/messages/0/0").text
    browser.request("DELETE", f"{API}/topics/reborn")


def test_a_confirmation_does_not_repeat_the_previous_success(browser):
    page = submit(browser, "/tasks?note=deleted", do="delete", task="next").text
    assert 'name="sure"' in page and "Deleted." not in page
    assert 'href="?">Cancel' in page


def test_a_finished_reassignment_is_not_reported_as_cancelled(browser):
    moving = json.dumps({"partitions": [{"topic": NAME, "partition": 0}]})
    shown = submit(browser, "/reassignments", do="cancel", moving=moving).text
    assert "data-error" in shown and "Reassignment cancelled" not in shown


# -- double clicks --------------------------------------------------------------------------


def test_a_repeated_submission_gets_the_first_ones_response(browser):
    def sent_at(form, value="twice"):
        response = form.send(value=value)
        assert response.status == 303, response.text  # after a failure, a repeat runs again
        return response.headers["location"]

    page = f"/topics/{NAME}/messages:new"
    form = open_form(browser, page)
    with ThreadPoolExecutor() as pool:
        places = {*pool.map(sent_at, [form] * 4), sent_at(form)}
    assert len(places) == 1
    places |= {sent_at(form, "other"), sent_at(open_form(browser, page))}
    assert len(places) == 3


def test_a_repeat_does_not_show_a_tokens_secret_again(browser):
    form = open_form(browser, "/access/tokens", "create")
    secret = re.search(r"Bearer ([\w-]+)", form.submit(label="ci"))[1]
    repeated = form.submit(label="ci")
    assert secret not in repeated and "The token was already created" in repeated
    assert len(api(browser, "GET", "/tokens")["tokens"]) == 1


def test_a_failed_submission_can_be_repeated(browser):
    form = open_form(browser, "/tasks", "export")
    assert form.send(topic="later").status == 200
    api(browser, "POST", "/topics", {"topics": [{"name": "later"}]})
    assert form.send(topic="later").status == 303


# -- white space ----------------------------------------------------------------------------


def test_a_filter_keeps_only_the_spaces_of_an_existing_group(browser):
    reset = {"to": {"how": "earliest"}, "topics": {NAME: None}}
    api(browser, "POST", "/groups/spaced%20/offsets:reset", reset)
    for typed, saved in (("my group ", "my group"), ("spaced ", "spaced ")):
        fields = {"name": typed + "rule", "figure": RULE["figure"], "threshold": "1"}
        open_form(browser, "/alarms/rule").submit(**fields, topic=" orders* ", group=typed)
        [rule] = [each for each in rules(browser).values() if each["name"] == fields["name"]]
        assert rule["where"] == {"topic": "orders*", "group": saved}


def test_a_lists_filter_is_trimmed(browser):
    assert f'href="/topics/{NAME}"' in browser.get(f"/topics?filter={NAME}%20").text


# -- errors ---------------------------------------------------------------------------------

CHANNEL = "/alarms/channels", "channel"
EMAIL = {"name": "n", "kind": "mail", "server": "a:25", "sender": "a@b", "recipients": "c@d"}


@pytest.mark.parametrize(
    ("form", "fields", "expected"),
    [
        (CHANNEL, EMAIL | {"name": " "}, "Name: Enter a value"),
        (CHANNEL, EMAIL | {"hours": "8-18"}, "Active hours: Enter a range such as 08:00-18:00"),
        (CHANNEL, EMAIL | {"server": ""}, "Server: Enter a value"),
        (CHANNEL, EMAIL | {"server": "a"}, "Server: Enter a host and a port"),
        (CHANNEL, EMAIL | {"recipients": "c@d, e"}, "Recipients: Enter an email address"),
        (CHANNEL, EMAIL | {"days": "8"}, "Days: Enter a number of at most 7"),
        (CHANNEL, EMAIL | {"days": "Monday"}, "Days: Enter a whole number"),
        (("/alarms/rule",), {"threshold": "x"}, "Threshold: 'x' is not a number"),
        (("/alarms/rule",), {"threshold": "1", "name": "n" * 101}, "Name: Enter at most 100 char"),
    ],
)
def test_an_error_names_its_field_in_plain_words(browser, form, fields, expected):
    assert expected in open_form(browser, *form).submit(**fields)


def test_too_large_a_form_gets_a_page(browser):
    size = str(CONSOLE_BODY_BYTES_MAX + 1)
    page = browser.request("POST", "/topics:transfer", content_length=size)
    assert page.status == 413 and "<h1>Request failed</h1>" in page.text
    refused = browser.request("POST", f"{API}/topics:import", content_length=size)
    assert refused.json["error"]["code"] == "CONTENT_TOO_LARGE"


def test_an_error_is_translated(browser):
    chinese = Browser(browser.url.geturl())
    chinese.cookies["lang"] = "zh"
    assert "名称：请填写此项" in open_form(chinese, *CHANNEL).submit(**EMAIL | {"name": ""})


def test_an_invalid_parameter_of_a_page_is_explained(browser):
    shown = browser.get("/transactions:hanging?minutes=soon").text
    assert "Minutes since the last write: Enter a " in shown


@pytest.mark.parametrize(
    ("path", "page"),
    [
        (f"/topics/{NAME}/purge", f"/topics/{NAME}"),
        ("/schemas:level", "/schemas"),
        ("/logout", "/"),
    ],
)
def test_the_address_of_a_form_leads_to_its_page(browser, path, page):
    assert browser.get(path).headers["location"] == page
