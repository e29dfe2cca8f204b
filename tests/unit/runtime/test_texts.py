"""Messages keep their id and arguments through exceptions, composition and storage."""

import msgspec

from kavka.client.diagnostics.checks import format_list
from kavka.client.errors import error_for_code
from kavka.management.alarms.rules import BUILT_IN_RULES, Rule, with_built_in_texts
from kavka.management.instances.instance import (
    FinishedOperation,
    Instance,
    PendingOperation,
    decode_instance,
    encode_instance,
)
from kavka.management.instances.states import Operation, State
from kavka.management.problems import problem_of
from kavka.management.web.languages import catalogue
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.texts import StoredText, join, plain, restored, stored, tr, translate


def chinese(text):
    return translate(text, catalogue("zh"))


def test_a_message_is_its_english_text():
    text = tr("User %(name)s does not exist", name="100% %(name)s")
    assert text == translate(text, catalogue("en")) == "User 100% %(name)s does not exist"
    assert chinese(text) == "没有用户 100% %(name)s"
    assert msgspec.json.encode(text, enc_hook=plain) == b'"User 100% %(name)s does not exist"'


def test_plain_strings_are_never_translated():
    assert chinese(tr("Users")) == "用户"
    assert chinese("Users") == "Users"
    assert chinese(tr("User %(name)s does not exist", name="Users")) == "没有用户 Users"


def test_composed_messages_are_translated_throughout():
    text = join([tr("No lag"), format_list(["Users", tr("Users"), "c", "d"])])
    assert text == "No lag; Users, Users, c and 1 more"
    assert chinese(text) == "没有堆积；Users、用户、c 等（另有 1 个）"


def test_a_message_survives_being_raised():
    error = KafkaError(ErrorCode.INVALID_REQUEST, tr("Task not found"))
    assert chinese(problem_of(error).message) == "没有这样的任务"


def test_broker_errors_are_translated_by_their_code():
    assert chinese(str(error_for_code(ErrorCode.TOPIC_ALREADY_EXISTS))) == "已存在同名 Topic。"
    message = str(error_for_code(ErrorCode.TOPIC_ALREADY_EXISTS, "Topic 'a' already exists."))
    assert message == "Topic 'a' already exists."
    assert chinese(message) == "已存在同名 Topic。（Topic 'a' already exists.）"


def test_a_message_survives_storage():
    text = tr("Cleared: %(alarm)s", alarm=tr("Disk usage"))
    data = msgspec.json.encode(stored(text, "plain", None))
    saved = msgspec.json.decode(data, type=list[StoredText])
    assert chinese(restored("Cleared: Disk usage", saved)) == "已恢复：磁盘使用率"
    assert chinese(restored("Disk usage", saved)) == "Disk usage"
    assert restored(None, saved) is None


def test_a_stored_id_that_no_longer_exists_is_shown_in_english():
    saved = [StoredText("Gone for 3 days", "Gone for %(count)s days", {"count": "3"})]
    assert chinese(restored("Gone for 3 days", saved)) == "Gone for 3 days"


def test_an_edited_built_in_rule_keeps_its_unchanged_translations():
    edited = msgspec.structs.replace(BUILT_IN_RULES["disk-usage"], threshold=70, advice="Users")
    loaded = msgspec.json.decode(msgspec.json.encode(edited, enc_hook=plain), type=Rule)
    rule = with_built_in_texts("disk-usage", loaded)
    assert (chinese(rule.name), chinese(rule.advice), rule.threshold) == ("磁盘使用率", "Users", 70)


def test_errors_and_steps_of_an_instance_survive_storage():
    who = {"operation": Operation.RESTART, "person": "alice", "began_ms": 1}
    instance = Instance(
        id="a", name="a", created_ms=1, state=State.ERROR, profile="default", flavour="none",
        storage=0, unit="GB", host="localhost", nodes=[], error=tr("Task not found"),
        work=PendingOperation(**who, label=tr("stop")),
        past=[FinishedOperation(**who, ended_ms=2, error=tr("timed out"))],
    )  # fmt: skip
    loaded = decode_instance(encode_instance(instance))
    assert loaded == instance
    texts = loaded.error, loaded.work.label, loaded.past[0].error
    assert list(map(chinese, texts)) == ["没有这样的任务", "停止", "超时"]
    # Earlier releases wrote only the English, and ignore the additional key when they read.
    earlier = decode_instance(msgspec.json.encode(instance, enc_hook=plain))
    assert (earlier, chinese(earlier.error)) == (instance, "Task not found")
