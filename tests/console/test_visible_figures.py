"""A user sees only the figures and links of what that user may see."""

import html
import re

import pytest

from tests.console.brokers import commit, fill, log_in
from tests.console.conftest import ANYWHERE
from tests.support import secured
from tests.support.broker_process import running_broker, wait_for
from tests.support.console_pages import cells, submit

API = "/api/v1"
DESCRIBES = {
    "ann": [("TOPIC", "mine"), ("GROUP", "own"), ("GROUP", "mixed")],
    "vera": [("TOPIC", "mine"), ("CLUSTER", "kafka-cluster")],
    "prometheus": [("TOPIC", "*"), ("GROUP", "*")],
}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {**secured.settings([*DESCRIBES, "viewer", "writer", "auditor"]), **ANYWHERE}
    settings["super.users"] += ";User:ANONYMOUS"
    with running_broker(tmp_path_factory.mktemp("visible") / "data", settings) as running:
        fill(running, "mine", 5)
        fill(running, "theirs", 777)
        commit(running, "own", ("mine", 0, 2))
        commit(running, "mixed", ("mine", 0, 1), ("theirs", 0, 0))
        commit(running, "foreign", ("theirs", 0, 0))
        yield running


@pytest.fixture(scope="module")
def admin(broker):
    browser = log_in(broker, secured.ADMIN)
    acls = [
        {"resource": kind, "name": name, "principal": f"User:{user}", "operation": "DESCRIBE"}
        for user, resources in DESCRIBES.items()
        for kind, name in resources
    ]
    assert browser.send("POST", f"{API}/acls", {"acls": acls}).status == 204
    assert browser.send("PUT", f"{API}/roles/viewer", {"role": "viewer"}).status < 300
    browser.request("POST", f"{API}/alarms:evaluate")  # takes a new sample
    assert now(browser, "group_msgs") == {(): 3 + 4 + 777 + 777}
    return browser


@pytest.fixture(scope="module")
def ann(broker, admin):
    return log_in(broker, "ann")


def now(browser, metric):
    series = browser.get(f"{API}/figures/now?names={metric}").json["figures"][metric]
    return {tuple(each["of"].values()): each["value"] for each in series}


def chart_titles(browser, path):
    captions = re.findall(r"(?s)<figcaption>\s*<[^>]*>([^<]*)", browser.get(path).text)
    return set(captions)


def test_sums_count_only_the_visible_parts(ann):
    assert now(ann, "group_msgs") == {(): 7}
    assert now(ann, "current_topics") == {(): 1}
    assert now(ann, "consumer_messages_remained") == {("own",): 3, ("mixed",): 4}
    groups = ann.get(f"{API}/groups").json["items"]
    assert {each["name"]: each["lag"] for each in groups} == {"own": 3, "mixed": 4}
    assert re.search(r"(?m)^dms_group_msgs\{.*\} 7(\.0)?$", ann.get("/metrics").text)
    assert re.search(r"(?s)Total lag\s*</span>\s*<b>7</b>", ann.get("/").text)
    assert "781" not in cells(ann.get("/consumers")) + cells(ann.get("/"))


@pytest.mark.parametrize(
    ("series", "status"),
    [
        ("group_msgs", 404),
        ("current_partitions", 404),
        ("broker_data_size?broker=1", 404),
        ("consumer_messages_remained?group=mixed", 404),
        ("consumer_messages_remained?group=own", 200),
        ("topic_messages_remained?group=mixed&topic=mine", 200),
        ("broker_alive?broker=1", 200),
    ],
)
def test_a_history_needs_all_of_its_parts(admin, ann, series, status):
    assert admin.get(f"{API}/figures/{series}").status == 200
    assert ann.get(f"{API}/figures/{series}").status == status


@pytest.mark.parametrize(
    "path",
    ["/", "/brokers", "/brokers/1", "/monitoring", "/monitoring?of=broker", "/consumers/mixed"],
)
def test_charts_of_hidden_parts_are_omitted(admin, ann, path):
    sums = {"Throughput", "Messages in", "Bytes in", "Data size", "Consumer lag", "Network in"}
    assert chart_titles(admin, path) & sums
    assert not chart_titles(ann, path) & sums
    assert 'id="traffic"' not in ann.get(path).text


def test_charts_of_visible_topics_and_groups_stay(ann):
    assert "Consumer lag" in chart_titles(ann, "/consumers/own")
    assert "Throughput" in chart_titles(ann, "/topics/mine")
    assert "/reassignments" not in ann.get("/topics/mine").text
    assert "Messages in" in chart_titles(ann, "/monitoring?of=topic")


def test_the_preview_of_a_deletion_shows_nothing_of_a_hidden_topic(admin, ann):
    def preview(browser):
        return " ".join(cells(submit(browser, "/topics", topic="theirs", do="delete")))

    assert "mixed" in preview(admin)
    assert "mixed" not in preview(ann)


def test_the_traffic_of_brokers_needs_the_cluster_or_every_topic(broker, admin, ann):
    assert "dms_broker_data_size{" not in ann.get("/metrics").text
    assert "dms_broker_data_size{" in log_in(broker, "vera").get("/metrics").text
    prometheus = log_in(broker, "prometheus")
    fill(broker, "passing", 1)
    admin.request("POST", f"{API}/alarms:evaluate")
    admin.request("DELETE", f"{API}/topics/passing")  # the sample still has it
    assert "dms_broker_data_size{" in prometheus.get("/metrics").text
    assert prometheus.get(f"{API}/figures/group_msgs").status == 200


def test_a_denial_hides_a_topic_at_once_from_a_user_with_the_wildcard(broker, admin):
    user = log_in(broker, "auditor")
    acl = {"principal": "User:auditor", "operation": "DESCRIBE"}
    wildcards = [acl | {"resource": each, "name": "*"} for each in ("TOPIC", "GROUP")]
    admin.send("POST", f"{API}/acls", {"acls": wildcards})
    assert ("theirs",) in now(user, "topic_messages")
    denial = acl | {"resource": "TOPIC", "name": "theirs", "permission": "DENY"}
    admin.send("POST", f"{API}/acls", {"acls": [denial]})
    assert "theirs" not in user.get(f"{API}/figures/now").text
    assert now(user, "group_msgs") == {(): 7}


def test_a_topic_that_is_newer_than_the_sample_has_charts_only_for_its_users(broker, admin, ann):
    admin.request("POST", f"{API}/alarms:evaluate")
    fill(broker, "newest", 0)
    assert admin.get("/monitoring?of=topic&topic=newest").status == 200
    assert ann.get("/monitoring?of=topic&topic=newest").status == 404
    admin.request("DELETE", f"{API}/topics/newest")


def test_alarms_of_hidden_topics_are_omitted(broker, admin):
    def raised(browser):
        found = browser.get(f"{API}/alarms").json["open"]
        return {e["series"].get("topic") for e in found if e["rule"] in rules}

    def has_raised():
        admin.request("POST", f"{API}/alarms:evaluate")
        return raised(admin) == {"mine", "theirs", None}

    rule = {"name": "Many", "comparison": ">", "threshold": 1, "periods": 1}
    rules = {
        "of-topic": rule | {"figure": "topic_messages", "where": {"topic": "*i*"}},
        "of-sum": rule | {"figure": "group_msgs"},
    }
    for name, each in rules.items():
        admin.send("PUT", f"{API}/alarm-rules/{name}", each)
    wait_for("the alarms", has_raised)
    vera, viewer = log_in(broker, "vera"), log_in(broker, "viewer")
    assert raised(viewer) == {"mine", "theirs", None}
    assert raised(vera) == {"mine"}
    assert "theirs" not in vera.get("/alarms").text
    assert (
        vera.get("/alarms:count").json["raised"] == viewer.get("/alarms:count").json["raised"] - 1
    )


def menu_of(browser):
    menu = browser.get("/").text.partition('aria-label="Menu"')[2].partition("</nav>")[0]
    return set(re.findall(r'<a href="([^"]+)"', menu))


@pytest.mark.parametrize("user", ["ann", "vera", "viewer"])
def test_the_menu_has_the_pages_that_do_not_refuse(broker, admin, user):
    def refuses(path):
        response = browser.get(path)
        return response.status == 403 or re.search("(?i)authoriz(ed|ation)[ _]", response.text)

    browser = log_in(broker, user)
    shown = menu_of(browser)
    assert {"/", "/topics", "/consumers", "/access/tokens"} <= shown
    assert [path for path in shown if refuses(path)] == []
    hidden = menu_of(admin) - shown - {"/elections"}  # which lists, but refuses to elect
    assert [path for path in hidden if not refuses(path)] == []
    assert 'href="/audit"' not in browser.get("/search?q=audit").text


@pytest.mark.parametrize("user", ["ann", "viewer"])
@pytest.mark.parametrize("path", ["/", "/brokers/1", "/monitoring?of=topic", "/topics", "/alarms"])
def test_no_link_leads_to_a_refusal(broker, admin, user, path):
    browser = log_in(broker, user)
    links = set(re.findall(r'<a [^>]*href="(/[^"#]*)', browser.get(path).text))
    slow = {"/brokers/1/diagnosis"} if user == "viewer" else set()
    assert [e for e in links - slow if browser.get(html.unescape(e)).status == 403] == []


@pytest.mark.parametrize("user", ["ann", "viewer", secured.ADMIN])
@pytest.mark.parametrize(
    ("path", "tabs"),
    [
        ("/topics/mine", {"/messages": [], "/messages:new": [], "/settings": ["viewer"]}),
        ("/consumers/own", {"/settings": ["viewer"]}),
    ],
)
def test_a_topic_or_group_has_only_the_tabs_that_work(broker, admin, user, path, tabs):
    text = log_in(broker, user).get(path).text
    shown = {tab for tab in tabs if f'href="{path}{tab}' in text}
    assert shown == {tab for tab, users in tabs.items() if user in (*users, secured.ADMIN)}


def test_a_user_who_may_only_write_is_told_that_the_message_was_sent(broker, admin):
    fill(broker, "inbox", 0)
    acl = {"resource": "TOPIC", "name": "inbox", "principal": "User:writer", "operation": "WRITE"}
    admin.send("POST", f"{API}/acls", {"acls": [acl]})
    writer = log_in(broker, "writer")
    assert 'href="/topics/inbox/messages:new"' in writer.get("/topics/inbox").text
    sent = submit(writer, "/topics/inbox/messages:new", "/topics/inbox/messages", value="hello")
    assert sent.status == 200 and "Message sent." in sent.text
