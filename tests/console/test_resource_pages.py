"""The pages and API of topics, groups, brokers, users, ACLs and quotas."""

import json
import re
from contextlib import closing
from html import unescape

import pytest
from confluent_kafka import Consumer

from kavka.management.instances.operations import InstanceSpec
from kavka.management.web.formats import UNKNOWN
from kavka.management.web.forms import converted
from kavka.protocol.records.batch import Record, build_batch
from tests.console.brokers import commit, fill, log_in
from tests.support import secured
from tests.support.broker_process import wait_for
from tests.support.browser import Browser
from tests.support.console_api import API
from tests.support.console_pages import cells, submit
from tests.support.wire import WireClient


def message_count(browser: Browser, topic: str) -> int:
    return len(browser.get(f"{API}/topics/{topic}/records").json["records"])


def test_the_topic_list_shows_and_sorts_by_retention(broker, browser) -> None:
    fill(broker, "kept.day", 0, retention_ms="86400000", retention_bytes="1073741824")
    fill(broker, "kept.ever", 0, retention_ms="-1")
    fill(broker, "kept.hour", 0, retention_ms="3600000", cleanup_policy="compact,delete")
    rows = browser.get(f"{API}/topics?filter=kept.&sort=-retention_ms").json["items"]
    assert [(each["retention_ms"], each["cleanup_policy"]) for each in rows] == [
        (-1, "delete"),
        (86_400_000, "delete"),
        (3_600_000, "compact,delete"),
    ]
    shown = cells(browser.get("/topics?filter=kept."))
    assert shown[5::12] == ["1 d, 1.0 GiB", "unlimited", "1 h"]


def test_a_purge_needs_confirmation_and_is_audited(broker, browser) -> None:
    fill(broker, "purged", 3, 4)
    commit(broker, "purged-reader", ("purged", 0, 1))
    confirmation = submit(browser, "/topics/purged", "/topics/purged/purge").text
    assert "<dd>7</dd>" in confirmation
    assert "purged-reader" in confirmation
    assert message_count(browser, "purged") == 7
    done = submit(browser, "/topics/purged", "/topics/purged/purge", sure="yes")
    assert "Topic purged." in done.text
    assert cells(done)[-4:-1] == ["4", "4", "0"]
    assert message_count(browser, "purged") == 0
    entries = browser.get(f"{API}/audit?contains=PurgeTopic").json["entries"]
    assert [each["result"] for each in entries if each["resource"] == "Topic:purged"] == ["done"]


def test_one_partition_is_purged_through_the_api(broker, browser) -> None:
    fill(broker, "halved", 3, 4, cleanup_policy="compact,delete")
    path = f"{API}/topics/halved/records:purge?partition=1"
    expected = [{"partition": 1, "start_offset": 4, "deleted": 4, "error": None}]
    planned = browser.request("POST", f"{path}&dry_run=true").json
    assert planned == {"partitions": expected, "done": False}
    assert message_count(browser, "halved") == 7
    assert browser.request("POST", path).json == {"partitions": expected, "done": True}
    assert message_count(browser, "halved") == 3
    assert browser.request("POST", f"{path}0").status == 404


def test_compacted_and_internal_topics_are_not_purged(broker, browser) -> None:
    fill(broker, "changelog", 2, cleanup_policy="compact")
    commit(broker, "changelog-reader", ("changelog", 0, 1))
    for topic, reason in (("changelog", "a compacted topic"), ("__consumer_offsets", "internal")):
        refused = browser.request("POST", f"{API}/topics/{topic}/records:purge")
        assert refused.status in (400, 403)
        assert reason in refused.json["error"]["message"]
        shown = submit(browser, "/topics", f"/topics/{topic}/purge", sure="yes").text
        assert refused.json["error"]["message"] in unescape(shown)
    assert message_count(browser, "changelog") == 2


def test_a_user_with_the_viewer_role_cannot_purge(closed_broker) -> None:
    fill(closed_broker, "guarded", 2)
    admin = log_in(closed_broker, secured.ADMIN)
    page, password = "/access/users", "Gooseberry-7"
    submit(admin, page, do="add-user", user="erin", password=password, role="viewer")
    assert cells(admin.get(f"{page}?filter=erin"))[:3] == ["erin", "viewer", "6"]
    viewer = Browser(closed_broker.console)
    submit(viewer, "/login", name="erin", password=password)
    assert viewer.request("POST", f"{API}/topics/guarded/records:purge").status == 403
    assert message_count(admin, "guarded") == 2
    submit(admin, page, do="role", user="erin", role="none")
    assert cells(admin.get(f"{page}?filter=erin"))[:3] == ["erin", "no role", "0"]
    submit(admin, page, do="add-user", user="ANONYMOUS", password=password, sure="yes")
    assert "super user" in cells(admin.get(f"{page}?filter=ANONYMOUS"))
    submit(admin, page, do="delete-user", user="ANONYMOUS", sure="yes", last_super_user="true")
    submit(admin, page, do="delete-user", user="erin", sure="yes")
    assert cells(admin.get(f"{page}?filter=erin")) == []


def test_the_password_dialogs_say_that_clients_stay_connected(closed_broker) -> None:
    page = log_in(closed_broker, secured.ADMIN).get("/access/users").text
    assert page.count('<p class="soft">Clients that are connected with the old password stay') == 2


def test_the_topic_page_explains_a_lag_above_the_message_count(broker, browser) -> None:
    fill(broker, "shared.backlog", 5)
    commit(broker, "backlog-one", ("shared.backlog", 0, 0))
    commit(broker, "backlog-two", ("shared.backlog", 0, 1))
    submit(browser, "/topics", topic="shared.backlog", do="delete")  # takes a new sample
    text = browser.get("/topics/shared.backlog").text
    assert "Total lag: 9. It counts a message once for each group" in text
    assert "exceed the 5 messages" in text


def test_an_offset_past_the_end_cancels_no_lag(broker, browser) -> None:
    fill(broker, "uneven", 400, 0)
    fill(broker, "uneven.other", 5)
    commit(broker, "ahead", ("uneven", 0, 0), ("uneven", 1, 400), ("uneven.other", 0, 2))
    assert browser.get(f"{API}/groups/ahead/lag").json["total"] == 403
    page = browser.get("/consumers/ahead")
    assert "<b>403</b>" in page.text
    assert cells(page)[4::5] == ["400", "400", "400 past the end", "3", "3"]
    submit(browser, "/topics", topic="uneven", do="delete")  # the confirmation takes a new sample
    assert cells(browser.get("/consumers?filter=ahead"))[3:7] == ["0", "2", "1", "403"]
    assert cells(browser.get("/topics/uneven"))[:3] == ["ahead", "Empty", "400"]
    metric = 'kafka_consumergroup_lag_sum{consumergroup="ahead",topic="uneven"} 400\n'
    assert metric in browser.get("/metrics").text


def test_a_group_without_offsets_has_no_lag_instead_of_zero(broker, browser) -> None:
    fill(broker, "unread", 5)
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "uncommitted"})
    with closing(consumer):
        consumer.subscribe(["unread"])
        # librdkafka can hang in close() if a rebalance still waits for a poll.
        wait_for("the assignment", lambda: consumer.poll(0.05) is None and consumer.assignment())
        wait_for("the group", lambda: browser.get(f"{API}/groups?filter=uncommitted").json["total"])
        submit(browser, "/topics", topic="unread", do="delete")  # takes a new sample
        assert browser.get(f"{API}/groups?filter=uncommitted").json["items"][0]["lag"] is None
        assert "<b>–</b>" in browser.get("/consumers/uncommitted").text


def test_offsets_of_one_partition_are_reset_and_of_one_topic_deleted(broker, browser) -> None:
    fill(broker, "rewound", 5, 5)
    commit(broker, "rewinder", ("rewound", 0, 5), ("rewound", 1, 5))
    page = "/consumers/rewinder"

    def offsets() -> list[int]:
        rows = browser.get(f"{API}/groups/rewinder/lag").json["partitions"]
        return [each["offset"] for each in rows]

    reset = {"do": "reset", "how": "earliest", "partition": "1"}
    assert "Enter the topic" in submit(browser, page, **reset).text
    submit(browser, page, **reset, topic="rewound")
    assert offsets() == [5, 0]
    assert 'name="sure"' in submit(browser, page, do="forget", topic="rewound").text
    assert offsets() == [5, 0]
    submit(browser, page, do="forget", topic="rewound", sure="yes")
    assert offsets() == []


def test_a_broker_setting_is_changed_and_reset(browser) -> None:
    page, name = "/brokers/1/settings", "log.cleaner.backoff.ms"

    def value_and_source(**fields) -> list[str]:
        # Other tests leave their own overrides on the shared broker.
        shown = cells(submit(browser, page, setting=name, **fields))
        at = next(at for at, cell in enumerate(shown) if cell.startswith(f"{name} "))
        return shown[at + 1 : at + 3]

    assert value_and_source(value="20", unit="s") == ["20 s 20000", "broker override"]
    assert "broker override" not in value_and_source(do="reset")
    assert "data-error" in submit(browser, page, setting="broker.id", value="7").text
    assert browser.get("/brokers/99/settings").status == 404


def test_an_acl_is_added_and_removed(closed_broker, browser) -> None:
    assert "Authorization is off" in browser.get("/access/acls").text
    admin, page = log_in(closed_broker, secured.ADMIN), "/access/acls"
    fields = {"resource": "CLUSTER", "operation": "ALTER", "permission": "DENY"}
    submit(admin, page, do="add-rule", principal="carol", **fields)
    shown = cells(admin.get(f"{page}?filter=carol"))
    assert shown[:5] == ["User:carol", "DENY", "ALTER", "CLUSTER", "kafka-cluster"]
    (rule,) = admin.get(f"{API}/acls?filter=carol").json["items"]
    submit(admin, page, do="delete-rule", rule=json.dumps(rule), sure="yes")
    assert admin.get(f"{API}/acls?filter=carol").json["total"] == 0


@pytest.mark.parametrize(("typed", "stored"), [("reports", "reports"), ("<default>", "")])
def test_a_quota_is_added_changed_and_removed(browser, typed, stored) -> None:
    page, entity = "/access/quotas", {"user": "dave", "client_id": stored, "ip": None}

    def limits() -> list[dict[str, float]]:
        rows = browser.get(f"{API}/quotas").json["items"]
        return [each["values"] for each in rows if each["entity"] == entity]

    rate = {"producer_byte_rate": "1.5", "producer_byte_rate_unit": "MiB"}
    assert "1.5 MiB/s" in submit(browser, page, do="add", user="dave", client_id=typed, **rate).text
    assert limits() == [{"producer_byte_rate": 1_572_864}]
    submit(browser, page, do="change", entity=json.dumps(entity), request_percentage="12.5")
    assert limits() == [{"request_percentage": 12.5}]
    assert 'name="sure"' in submit(browser, page, do="delete", entity=json.dumps(entity)).text
    submit(browser, page, do="delete", entity=json.dumps(entity), sure="yes")
    assert limits() == []


def test_a_purge_that_frees_no_space_says_so_first(broker, browser) -> None:
    fill(broker, "segmented", 0, segment_bytes="1048576")
    records = [Record(offset, -1, None, b"v" * 400, ()) for offset in range(1_500)]
    with WireClient(broker.port) as client:
        for _ in range(2):
            client.produce("segmented", build_batch(records, base_offset=0))
    page = "/topics/segmented"

    def preview(offset: str, **fields: str) -> str:
        return submit(browser, page, f"{page}/purge", how="offset", offset=offset, **fields).text

    assert "frees no disk space" in preview("1,499")
    assert "segment ends at 1,500" in preview("1,499")
    for offset in ("1,500", "3,000"):
        assert f"<dd>{offset}</dd>" in preview(offset) and "frees no" not in preview(offset)
    assert "is not an integer" in preview("1,5")
    preview("1,600", sure="yes")
    assert "segment ends at 3,000" in preview("2,000")


def test_only_number_fields_lose_their_commas() -> None:
    spec = converted({"name": "shop", "storage": "1,200", "description": "1,200"}, InstanceSpec)
    assert (spec.storage, spec.description) == (1200, "1,200")


def test_a_group_that_does_not_exist_has_no_known_lag(browser) -> None:
    lag = browser.get(f"{API}/groups/mistyped/lag").json
    assert lag["partial"] and not lag["exists"]
    text = re.sub(r"<.*?>", " ", browser.get("/consumers/mistyped").text)
    assert re.search(r"Total lag\s+(\S+)", text)[1] == UNKNOWN
