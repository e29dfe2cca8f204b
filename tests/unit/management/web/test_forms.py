"""Every form in the templates is protected against double clicks and stale pages."""

import re
from pathlib import Path

import kavka.management.web
from kavka.management.web.form_errors import LABELS

TEMPLATES = {
    path.stem: path.read_text("utf-8")
    for path in (Path(kavka.management.web.__file__).parent / "templates").glob("*.html")
}
FORM = re.compile(r'(?s)<form[^>]*method="post".*?</form>')
DIALOG = re.compile(r'(?sm)^( *)\{% call ui\.dialog\(\s*"([^"]+)".*?^\1\{% endcall')
NO_INPUT = re.compile(r"ui\.(note|icon|error)\(|cells\.(hidden|in_background)\(|\b_\(|hidden\(")
INPUT = re.compile(r"<(select|textarea)|<input(?! type=.hidden)|\{\{-? [\w.]+\(")

NOT_EDITS = {
    "acl_parts": {"producer", "consumer", "create"},
    "certificates": {"replace"},
    "confirm": {0},
    "consumer": {"reset"},
    "consumers": {"copy"},
    "instance_create": {"create"},
    "instance_dialogs": {"restart", "flavour", "brokers", "storage"},
    "instances": {0},
    "login": {0},
    "message_new": {0},
    "quotas": {"create"},
    "reassignments": {"balance"},
    "schema_new": {0},
    "tasks": {"export", "setting"},
    "tokens": {"create"},
    "topic": {"partitions", "purge"},
    "topic_lists": {0},
    "topics": {0, "create", "edit"},
    "user_remove": {0},
    "users": {"create", "password", "manager"},
}
"""The forms whose fields show nothing that is stored, by dialog ID or position in the template.

A form that does show stored values needs ``ui.shown``, and a handler that calls ``edits.merge``.
"""


def forms():
    for template, text in TEMPLATES.items():
        yield from ((template, at, each) for at, each in enumerate(FORM.findall(text)))
        yield from ((template, each[2], each[0]) for each in DIALOG.finditer(text))


def test_the_search_finds_every_form():
    for template, text in TEMPLATES.items():
        found = sum(each == template for each, _, _ in forms())
        assert found == text.count("ui.dialog(") + text.count('<form method="post"'), template


def test_every_form_has_the_token_that_makes_it_act_once():
    posted = [each for text in TEMPLATES.values() for each in FORM.findall(text)]
    assert [each for each in posted if "{{ form_token }}" not in each] == []


def test_every_form_that_edits_sends_what_it_showed():
    unprotected = {}
    for template, name, text in forms():
        if INPUT.search(NO_INPUT.sub("", text)) and "ui.shown(" not in text:
            unprotected.setdefault(template, set()).add(name)
    assert unprotected == NOT_EDITS


def test_every_field_has_a_label_for_its_errors():
    field = re.compile(r'ui\.(?:field|select|textarea)\(\s*_\(.*?\),\s*"(\w+)"')
    names = {name for text in TEMPLATES.values() for name in field.findall(text)}
    assert names - LABELS.keys() == {"do"}
