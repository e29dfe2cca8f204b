"""The lint finds passages about earlier releases, and spares text that resembles them."""

import pytest

from tests.manual.old_releases import mentions


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("It belongs to a release before 0.8.0.", "0.8.0"),
        ("It writes to Kavka 0.5 or later.", "Kavka 0.5"),
        ("Brokers of 0.6 and older ignore it.", "0.6 and older"),
        ("Older\nbrokers do not check it.", "Older brokers"),
        ("See [earlier releases](cluster.md).", "earlier releases"),
        ("It belongs to a release before 0.10.0.", "0.10.0"),
        ("Kafka reads what Kavka 0.10 wrote.", "Kavka 0.10"),
        ("Brokers of 0.10 and older ignore it.", "0.10 and older"),
        ("0.3.0 [rounded](upgrade.md) them.", "0.3.0"),
    ],
)
def test_a_mention_is_found(text: str, words: str) -> None:
    assert list(mentions(text)) == [(1, words)]


@pytest.mark.parametrize(
    "text",
    [
        "Listen on 0.0.0.0, 10.1.2.3 or 10.0.1.2.",
        "It works with Kafka 0.11 or later, and with 2.3.0.",
        "Kafka\n0.10.2 and older lack it, and so did the clients before Kafka 0.10.1.0.",
        "It never ends before 0.25 s.",
        "It takes 0.3 s, and never ends before 0.1 s.",
        "A schema must read the previous version's data.",
        "See the [notes for older brokers](../upgrade.md#070-and-older).",
        "```output\nkavka 0.9.0\n```",
    ],
)
def test_similar_text_is_spared(text: str) -> None:
    assert list(mentions(text)) == []


def test_an_exemption_ends_with_its_section() -> None:
    text = "## Seeds\n\n0.5.0\n\n## Events\n\n0.6.0\n"
    assert list(mentions(text, "Seeds")) == [(7, "0.6.0")]
