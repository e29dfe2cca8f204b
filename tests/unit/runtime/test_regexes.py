"""Subscription patterns mean what they mean to RE2, which serves as the reference here."""

import itertools
import random

import pytest
import re2

from kavka.runtime import regexes
from kavka.runtime.regexes import Regex, TooSlow, name_filter
from tests.support.scale import scaled

NAMES = ["a", "b", "A", "ab", "aa", "aab", "a.b", "a-b", "a_1", "1", "-", ".", "B.a-1", "a" * 249]
SYNTAX = r"""
    (a) (a|b) (?: (?i: (?-i: (?s: (?= (?! (?<= (?P<n> (?<m> (?x: (?# [^ [a-c] [^a]
    {2} {1,} {0,2} {2,1} {,2} {0} {01} {40} {1001} *? ++ && -- [:alpha:] [:^digit:]
    \. \- \_ \< \d \D \w \W \s \b \B \A \z \Z \1 \141 \x61 \x{2e} \n \e \E \Qa.\E
    \pL \PL \pN \p{Latin} \p{^Greek} \p{Any} \p{Alpha} [:nope:] \u0061
"""
TOKENS = [*"aaabbA1.._-*+?|()[]^${},&~: é\\", *SYNTAX.split()]


@pytest.fixture(params=["library", "scan"])
def each_method(request, monkeypatch):
    if request.param == "scan":
        monkeypatch.setattr(regexes, "_LIBRARY_MAX_SIZE", 0)


def by_re2(regex, names=NAMES):
    options = re2.Options()
    options.log_errors = False
    try:
        return list(filter(re2.compile(regex, options).fullmatch, names))
    except re2.error:
        return None


def by_kavka(regex, names=NAMES):
    try:
        return list(filter(name_filter(regex), names))
    except ValueError:
        return None


@pytest.mark.parametrize(
    "regex",
    [
        "",
        "(^a.*)|(^B.*)",  # as librdkafka joins the patterns of a subscription
        r"\Qa.b\E",  # Java's Pattern.quote
        r"\Qa.b",
        "(?i)b\\.A-\\d",
        "a(?i)B|A",
        "(?i)[^a]",
        r"\p{Lu}.*",
        r"[\w.-]{1,249}",
        r"\pL{249}",
        "[]a]",
        "[a&&b]",
        "a{",
        "a)(b",
        "(a{40}){40}",
        "a++",
        "(a)\\1",
    ],
)
def test_known_differences_between_dialects(regex, each_method):
    assert by_kavka(regex) == by_re2(regex)


@pytest.mark.parametrize("count", [scaled(2_000), pytest.param(100_000, marks=pytest.mark.long)])
def test_random_expressions_match_as_in_re2(count, each_method):
    chance = random.Random(count)
    matched = 0
    for _ in range(count):
        regex = "".join(chance.choices(TOKENS, k=chance.randint(1, 5)))
        regex = chance.choice(["{}", "{}", "{}.*", "[{}]+", "({})"]).format(regex)
        expected = by_re2(regex)
        assert by_kavka(regex) == expected, regex
        matched += bool(expected)
    assert matched > count / 10


def test_random_expressions_match_any_text_as_in_re2(each_method):
    texts = [*NAMES[:-1], "é", "É", "я", "aя", "яa", "αβ", "٣", "a\nb", "\n", "a b", "😀"]
    tokens = [*TOKENS, *"éяα😀", "[а-я]", r"\x{44f}"]
    chance = random.Random(1)
    for _ in range(scaled(1_000)):
        regex = "".join(chance.choices(tokens, k=chance.randint(1, 4)))
        regex = chance.choice(["{}", "{}.*", ".*{}", "[{}]+"]).format(regex)
        regex = chance.choice(["", "", "(?i)", "(?m)", "(?s)"]) + regex
        assert by_kavka(regex, texts) == by_re2(regex, texts), regex


@pytest.mark.timeout(60, method="thread")
@pytest.mark.parametrize(
    "regex",
    [
        "(a+)+[bc]",
        "(a|aa)*[bc]",
        "(a|aa)*[bc]|a*",
        "(.*){30}[bc]",
        "(.*?a)+?[bc]",
        "(a{1,9}){1,99}[bc]",
        "(a?){249}a{249}",
        pytest.param("(" * 100 + "a*" + ")*" * 100 + "[bc]", id="nested"),
        pytest.param("(" * 249 + "a*" + ")" * 249, id="deep"),
    ],
)
def test_expressions_that_make_backtracking_explode_match_as_in_re2(regex):
    names = ["a" * 249, "a" * 248 + "b", "b"]
    assert by_kavka(regex, names) == by_re2(regex, names)


@pytest.mark.parametrize(
    ("regex", "matching", "other"),
    [
        ("^(?!a)", "b", "a"),
        (r"^(?=.*\d)(?=.*[A-Z]).{4,}$", "ab1C", "abcD"),
        (r"(?<!\.)json$", "json", "a.json"),
        ("(?<=a+)b", "aab", "cb"),
        ("^.{2,1500}$", "a" * 1_500, "a" * 1_501),
    ],
    ids=range(5),
)
def test_extended_syntax(regex, matching, other, each_method):
    assert Regex(regex, extended=True).search(matching)
    assert not Regex(regex, extended=True).search(other)
    assert by_kavka(regex) is None


@pytest.mark.timeout(60, method="thread")
def test_matching_stops_at_its_time_limit():
    with pytest.raises(TooSlow):
        Regex("^(?=(a|aa)*[bc])", extended=True).search("a" * 249, seconds=0.05)
    with pytest.raises(TooSlow):
        any(map(name_filter("(a|aa)*[bc]", seconds=0.05), itertools.repeat("a" * 249)))


@pytest.mark.parametrize(
    "regex",
    ["a" * 40_000, ".{1000}" * 4_000, "(" * 5_000 + ")" * 5_000],
    ids=["long", "wide", "deep"],
)
def test_oversized_expressions_are_rejected_with_a_short_reason(regex):
    with pytest.raises(ValueError, match=r"^.{5,100}$"):
        name_filter(regex)
