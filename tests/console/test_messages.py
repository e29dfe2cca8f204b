"""The message pages and the records API, with binary data and transactions."""

import csv
import io
import json
import re
from html import unescape
from urllib.parse import quote, urlencode

import msgspec
from confluent_kafka import Consumer, TopicPartition
from google.protobuf.wrappers_pb2 import Int64Value

from kavka.client.consumer.search import LIMIT_MAX
from kavka.client.producer import ProducerRecord
from tests.support.broker_process import BrokerProcess, wait_for
from tests.support.browser import Browser
from tests.support.cli import kavka
from tests.support.record_samples import AWKWARD, content, finished_transaction, read, write


def submitted_fields(html: str) -> dict[str, str]:
    """Return the fields that a browser submits for the message form, with its changes to text."""
    form = html[html.index('class="message-form"') :].replace("\0", "\ufffd")
    fields = {}
    for tag in re.findall(r"<input [^>]*>", form):
        if 'type="checkbox"' not in tag or " checked" in tag:
            name, value = re.search(r'name="(\w+)" value="([^"]*)"', tag).groups()
            fields[name] = re.sub(r"[\r\n]", "", value)
    for name, text in re.findall(r'<textarea name="(\w+)"[^>]*>\n?([^<]*)', form):
        fields[name] = re.sub(r"\r\n|\r|\n", "\r\n", text)
    for name, options in re.findall(r'<select name="(\w+)"(.*?)</select>', form, re.DOTALL):
        fields[name] = re.search(r'value="([^"]*)" selected', options)[1]
    return {name: unescape(value) for name, value in fields.items()}


def test_a_copy_keeps_every_byte(broker: BrokerProcess, browser: Browser) -> None:
    write(broker, "copied", [], AWKWARD)
    page = "/topics/copied/messages"
    for offset in range(len(AWKWARD)):
        assert "Send a copy" in browser.get(f"{page}/1/{offset}").text
        fields = submitted_fields(browser.get(f"{page}:new?partition=1&offset={offset}").text)
        assert browser.form(page, fields).status == 303
    assert [content(each) for each in read(broker, "copied")] == [*map(content, AWKWARD)] * 2
    assert browser.get(page).text.count('data-panel="message"') == 2 * len(AWKWARD)
    edited = browser.form(page, {**fields, "value": "typed"})
    assert "choose another format" in edited.text and "typed</textarea>" in edited.text
    listed = browser.get("/api/v1/topics/copied/records?offset=5&limit=1").json["records"]
    assert listed[0]["headers"][0]["name_base64"] == "/w=="


def test_the_api_produces_repeated_null_and_binary_headers(
    broker: BrokerProcess, browser: Browser
) -> None:
    write(broker, "headers", [])
    headers = [{"name": "a", "value": None}, {"name": "a", "value": "/w==", "encoding": "base64"}]
    body = {"value": "v", "key": "AAAAKg==", "key_encoding": "base64", "headers": headers}
    assert browser.send("POST", "/api/v1/topics/headers/records", body).status == 200
    [record] = read(broker, "headers")
    assert content(record) == (b"\0\0\0*", b"v", (("a", None), ("a", b"\xff")))


def test_deserializers_apply_to_display_and_filters(
    broker: BrokerProcess, browser: Browser
) -> None:
    records = [ProducerRecord(b'{"a":"<b>","n":[1,null]}', b"\0\0\0*"), ProducerRecord(b"x", b"k")]
    write(broker, "decoded", records)
    api, page = "/api/v1/topics/decoded/records", "/topics/decoded/messages"
    query = f"key_deserializer=int&where={quote('$key = 42')}"
    [found] = browser.get(f"{api}?{query}").json["records"]
    assert (found["key"]["data"], found["key"]["decoded"]["text"]) == ("\0\0\0*", "42")
    assert (
        "1 bytes" in browser.get(f"{api}/0/1?key_deserializer=int").json["key"]["decoded"]["error"]
    )
    assert f'href="{page}/0/0?key_deserializer=int"' in browser.get(f"{page}?{query}").text
    shown = browser.get(f"{page}/0/0?key_deserializer=int").text
    assert 'data-copy="42"' in shown
    assert '<span class="json-string">&#34;&lt;b&gt;&#34;</span>' in shown
    assert "Shown as bytes. Cannot" in browser.get(f"{page}/0/1?key_deserializer=int").text
    for query, field in (
        ("key_deserializer=java", "key_deserializer"),
        ("where=a%3D%3E1", "where"),
        (f"offset={2**63}", "offset"),
    ):
        assert browser.get(f"{api}?{query}").json["error"]["field"] == field
        assert 'role="alert"' in browser.get(f"{page}?{query}").text
    assert "offsets 0 to 1" in browser.get(f"{api}/0/{10**30}").json["error"]["message"]


def test_pages_mark_aborted_records_and_step_over_markers(
    broker: BrokerProcess, browser: Browser
) -> None:
    write(broker, "marked", [])
    finished_transaction(broker, "marked", b"first", commit=True)
    finished_transaction(broker, "marked", b"second", commit=False)
    page = "/topics/marked/messages"
    listed = browser.get("/api/v1/topics/marked/records").json["records"]
    assert [each["transaction"] for each in listed] == ["committed", "aborted"]
    assert browser.get(page).text.count(">aborted</span>") == 1
    assert "second" not in browser.get(f"{page}?committed=true").text
    assert "never see this message" in browser.get(f"{page}/0/0?step=next").text
    assert "Partition 0, offset 0" in browser.get(f"{page}/0/2?step=previous").text
    assert "This is the last message" in browser.get(f"{page}/0/2?step=next").text
    assert "This is the first message" in browser.get(f"{page}/0/0?step=previous").text


def test_internal_topics_are_decoded_in_the_api_and_in_commands(
    broker: BrokerProcess, browser: Browser
) -> None:
    write(broker, "inner", [])
    finished_transaction(broker, "inner", b"v", commit=True)
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "inner-readers"})
    consumer.subscribe(["inner"])
    wait_for("the assignment", lambda: consumer.poll(0.05) or consumer.assignment())
    consumer.commit(offsets=[TopicPartition("inner", 0, 2**53 + 1)], asynchronous=False)
    consumer.close()

    def found(topic: str, name: str, where: str) -> list[dict]:
        query = {"key_deserializer": name, "value_deserializer": name, "where": where}
        page = browser.get(f"/api/v1/topics/{topic}/records?values=true&{urlencode(query)}").json
        values = [each["value"]["decoded"]["text"] for each in page["records"]]
        options = [f"--{key.replace('_', '-')}={value}" for key, value in query.items()]
        lines = kavka(broker, "records find", "--topic", topic, "--json", *options).stdout
        assert all(json.dumps(each) in lines for each in values)
        return [json.loads(each)["data"] for each in values]

    where = "$key.data.group = inner-readers and (data.offset > 0 or data.members.clientId ~ rd)"
    group, commit = found("__consumer_offsets", "consumer-offsets", where)
    assert group["members"][0]["subscription"]["topics"] == ["inner"]
    assert commit["offset"] == 2**53 + 1
    where = "$key.data.transactionalId = inner-76 and data.transactionStatus = 1"
    [ongoing] = found("__transaction_state", "transaction-state", where)
    assert ongoing["transactionPartitions"] == [{"topic": "inner", "partitionIds": [0]}]


def cells_of(html: str, kind: str) -> list[str]:
    return [unescape(each.strip()) for each in re.findall(rf'<td class="{kind}[^>]*>([^<]*)', html)]


def test_the_page_decodes_an_internal_topic_by_itself(
    broker: BrokerProcess, browser: Browser
) -> None:
    write(broker, "own", [])
    finished_transaction(broker, "own", b"v", commit=True)
    query = urlencode({"contains": "own-76", "columns": "$key.data.transactionalId"})
    html = browser.get(f"/topics/__transaction_state/messages?{query}").text
    assert set(cells_of(html, "field")) == {"own-76"}
    assert "producerEpoch" in browser.get(re.search(r'href="([^"]*)" data-panel', html)[1]).text


def test_columns_are_picked_from_fields_and_headers(
    broker: BrokerProcess, browser: Browser
) -> None:
    value = '{"n": 12345678901234567890.10, "a, \\"b": "<i>", "items": [{"x": 1}, {"x": "2"}]}'
    first = ProducerRecord(value.encode(), b'{"id": null}', (("trace.id", b"a\0"), ("\udcff", b"")))
    write(broker, "columns", [first, ProducerRecord(b"not JSON"), ProducerRecord(None)])
    page = "/topics/columns/messages"
    html = browser.get(f"{page}?order=oldest").text
    while link := re.search(r'href="([^"]*)"\s+aria-label="Add the column', html):
        html = browser.get(page + unescape(link[1])).text
    names = [unescape(each) for each in re.findall(r'<th class="field" title="([^"]*)"', html)]
    assert dict(zip(names, cells_of(html, "field"), strict=False)) == {
        "n": "12345678901234567890.10",
        '["a, \\"b"]': "<i>",
        "items.x": '[1,"2"]',
        "$key.id": "null",
        '$headers["trace.id"]': "a\\x00",
    }
    assert cells_of(html, "field")[5:] == [""] * 10
    assert ":follow?columns=n%2C" in html
    remove = re.search(r'href="([^"]*)"\s+aria-label="Remove the column n"', html)[1]
    assert browser.get(page + unescape(remove)).text.count('<th class="field"') == 4
    for columns, reason in (("a[", "Invalid column"), (",".join("abcdefghijklm"), "at most 12")):
        for suffix in ("", ":follow", ":download"):
            assert reason in browser.get(f"{page}{suffix}?columns={quote(columns)}").text


def test_continue_links_carry_the_totals_and_pause_at_a_full_page(
    broker: BrokerProcess, browser: Browser
) -> None:
    write(broker, "paged", [ProducerRecord(b"hit %d" % each) for each in range(520)])
    page = "/topics/paged/messages"
    assert "data-follow" not in browser.get(page).text
    html, values = browser.get(f"{page}?contains=hit").text, []
    while True:
        values += cells_of(html, "value")
        if not (link := re.search(r'rel="next"( data-follow)?\s+href="([^"]*)"', html)):
            break
        assert bool(link[1]) == (len(values) < 500)
        html = browser.get(page + unescape(link[2])).text
    assert values == [f"hit {each}" for each in reversed(range(520))]
    assert "<b>520</b>" in html and "100 %" in html
    assert f'href="{page}:download?contains=hit&amp;format=csv"' in html


def test_a_download_has_the_matches_of_all_pages(broker: BrokerProcess, browser: Browser) -> None:
    count = LIMIT_MAX + 5
    write(broker, "many", [ProducerRecord(b"%d" % each) for each in range(count)], AWKWARD)
    path = "/topics/many/messages:download?format=jsonl&order=oldest"
    response = browser.get(f"{path}&partition=0&where=$value>1")
    assert response.headers["content-disposition"] == 'attachment; filename="many-matches.jsonl"'
    values = [json.loads(each)["value"] for each in response.text.splitlines()]
    assert values == [str(each) for each in range(2, count)]
    assert browser.get(f"{path}&partition=2").status == 404


def test_a_csv_download_is_safe_in_a_spreadsheet(broker: BrokerProcess, browser: Browser) -> None:
    converted = ("007", "1.10", "1e5", "3/4", "12:30", "MARCH1", "true", " 5", "123456789012")
    formulas = ("=1+1", "+49 30", "-x", "@a", "\tb", "'")
    plain = ("42", "zwölf,\n", "e1", "market1", "123e4567-e89b-12d3-a456-426614174000")
    cells = {json.dumps(each): f"'{each}" for each in (*converted, *formulas)}
    cells |= {json.dumps(each): each for each in plain}
    cells |= {each: each for each in ("-12.50", "123456789012345", "true")}
    cells |= {each: f"'{each}" for each in ("1234567890123456", "0.10000000000000001", "1e400")}
    records = [ProducerRecord(b'{"=a": %s}' % each.encode(), b"=key") for each in cells]
    write(broker, "sheet", [*records, ProducerRecord(None, b"\0\1", timestamp=1_500_000_000_001)])
    text = browser.get("/topics/sheet/messages:download?offset=0&columns==a").text
    assert text.startswith("\ufeffpartition,")
    *rows, last = csv.DictReader(io.StringIO(text, newline=""))
    assert [each["'=a"] for each in rows] == list(cells.values())
    assert {each["key"] for each in rows} == {"'=key"}
    assert (last["key"], last["key_format"], last["value_format"]) == ("'0001", "bytes", "null")
    assert last["timestamp"] == "2017-07-14T02:40:00.001Z"


def test_binary_formats_are_searched_as_json(broker: BrokerProcess, browser: Browser) -> None:
    values = (msgspec.msgpack.encode({"f1": 4711}), Int64Value(value=4711).SerializeToString())
    write(broker, "binary", [ProducerRecord(each) for each in values])
    for offset, name in enumerate(("msgpack", "protobuf-raw")):
        for criterion in ("contains=4711", "where=f1=4711"):
            query = f"value_deserializer={name}&{criterion}"
            found = browser.get(f"/api/v1/topics/binary/records?{query}").json["records"]
            assert [each["offset"] for each in found] == [offset]
            html = browser.get(f"/topics/binary/messages?{query}&columns=f1").text
            assert cells_of(html, "field") == ["4711"]
        options = ("--topic", "binary", "--value-deserializer", name, "--contains", "4711")
        assert '{"f1":4711}' in kavka(broker, "records find", *options).stdout


def test_a_search_reads_escapes_and_counts_unreadable_records(broker, browser) -> None:
    values = [json.dumps({"name": "Müller"}).encode(), b"no JSON"] * 5
    write(broker, "escaped", *[[ProducerRecord(value=each) for each in values]] * 2)
    criteria = urlencode({"where": "name = MÜLLER", "ignore_case": "true"})
    for order in ("true", "false"):
        url = f"/api/v1/topics/escaped/records?{criteria}&limit=3&newest_first={order}"
        pages = [browser.get(url).json]
        while cursor := pages[-1]["cursor"]:
            pages.append(browser.get(f"{url}&cursor={cursor}").json)
        assert sum(len(each["records"]) for each in pages) == 10
        assert sum(each["unreadable"] for each in pages) == 10
    page = "/topics/escaped/messages"
    html = browser.get(f"{page}?{criteria}").text
    assert html.count("Müller") == 10 and re.search(r"be decoded:\s*<b>10</b>", html)
    assert "Müller" in browser.get(f"{page}/0/0").text
    download = f"{page}:download?{criteria}"
    assert browser.get(download).text.splitlines()[-1].endswith('be decoded: 10"')
    assert len(browser.get(f"{download}&format=jsonl").text.splitlines()) == 10
    table = browser.get(f"{page}:table?columns=name&at=0:2,0:8,1:0,1:99").text
    assert re.findall(r'data-at="(.*?)"', table) == ["0:2", "0:8", "1:0"]
    assert table.count(">Müller</td>") == 3
    assert browser.get(f"{page}:table?at=0").status == 400
