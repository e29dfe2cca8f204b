"""The search that answers a wrong command line with examples, which are shown and never run."""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from difflib import get_close_matches
from math import log
from typing import Final

import click

from kavka.cli.syntax.grammar import path_of
from kavka.cli.syntax.help_pages import SECTIONS, Example, examples_of

_SYNONYMS: Final = {
    "alter": ("edit", "update", "set", "change", "modify", "increase"),
    "broker": ("node",),
    "config": ("configuration", "setting", "property"),
    "create": ("add", "new", "make", "generate"),
    "delete": ("remove", "rm", "del", "drop", "destroy"),
    "describe": ("inspect", "info", "show", "get", "detail", "view", "stat"),
    "list": ("ls", "ps"),
    "record": ("message", "msg"),
}
"""The words that each term stands for, in every command."""
_TERM_OF: Final = {word: term for term, words in _SYNONYMS.items() for word in words}

_ADDRESS: Final = re.compile(r"(?<!\S)(-b|--boot\S*|\S*:\d+)(?!\S)")  # says nothing of the task
_SHORT_OPTION: Final = re.compile(r"(?<![\w-])-[A-Za-z]\b")
_NEGATIVE_NUMBER: Final = re.compile(r"-\d+")
_WORD: Final = re.compile("[a-z]{2,}")
_PLURAL_S: Final = re.compile("(?<=..[^su])s$")  # not that of ls, access or status
_FIRST_ARGUMENT: Final = re.compile("-| [^a-z]")

# The weight of a term, by its place in the wrong line.
_ARGUMENT_WEIGHT: Final = 2
_NOUN_WEIGHT: Final = 3
_REJECTED_WEIGHT: Final = 4

_RARITY_POINTS: Final = 10
_NAME_POINTS: Final = 30  # shared by the words of a command's name
_WITHOUT_KEYWORDS: Final = 0.8  # ranks a mere usage line below a written example
_SIMILAR_SPELLING: Final = 0.8
_NEARLY_AS_GOOD: Final = 0.8


def search(context: click.Context, arguments: Sequence[str], message: str) -> list[Example]:
    """Return up to three best examples for a line, and the best one of its own command."""
    index = _Index(sorted(_examples(context.find_root()), key=_place_in_help))
    path = path_of(context)
    noun = _terms(path)
    typed = _terms(_ADDRESS.sub("", " ".join(arguments))) - noun
    first_sentence = message.partition(". ")[0]
    rejected = typed & _terms(first_sentence)

    weights = dict.fromkeys(typed, _ARGUMENT_WEIGHT) | dict.fromkeys(noun, _NOUN_WEIGHT)
    for term in rejected:
        if meant := index.closest_term(term):
            weights[meant] = _REJECTED_WEIGHT
    ranked = index.rank(weights)
    if not ranked:
        return []

    _, top_score = ranked[0]
    best = [each for each, score in ranked[:3] if score > _NEARLY_AS_GOOD * top_score]
    own = [each for each, _ in ranked if each.line.startswith(f"{path} ")]
    relevant_own = [each for each in own if index.terms[each] & typed]
    return list(dict.fromkeys(best + relevant_own[:1]))


class _Index:
    """A full-text index of examples, whose order breaks ties."""

    def __init__(self, examples: Iterable[Example]) -> None:
        self.terms = {each: _terms(" ".join(each)) for each in examples}
        self._example_counts = Counter(term for terms in self.terms.values() for term in terms)

    def closest_term(self, term: str) -> str | None:
        """Return the indexed term for one that may be mistyped or cut short."""
        known = self._example_counts.keys()
        if similar := get_close_matches(term, known, n=1, cutoff=_SIMILAR_SPELLING):
            return similar[0]
        if len(term) <= 2:
            return None
        return min((each for each in known if each.startswith(term)), default=None)

    def rank(self, weights: Mapping[str, int]) -> list[tuple[Example, int]]:
        """Return the examples that have one of the weighted terms, with scores, the best first."""
        scores = Counter[Example]()
        for example, terms in self.terms.items():
            for term in terms & weights.keys():
                scores[example] += weights[term] * self._points(example, term)
        return scores.most_common()

    def _points(self, example: Example, term: str) -> int:
        """Rate a term of an example. Rare terms and the command's own name count most."""
        points = _RARITY_POINTS * log(len(self.terms) / self._example_counts[term])
        command_name = _terms(_FIRST_ARGUMENT.split(f"kavka {example.line}")[0])
        if term in command_name:
            points += _NAME_POINTS / len(command_name)
        if not example.keywords:
            points *= _WITHOUT_KEYWORDS
        return int(points)


def _place_in_help(example: Example) -> int:
    command = example.line.split()[0]
    return " ".join(SECTIONS.values()).find(command)


def _examples(context: click.Context, of_group: Sequence[Example] = ()) -> Iterator[Example]:
    """Yield the declared examples, and the usage of each command that has none."""
    command = context.command
    path = path_of(context)
    own = examples_of(command, path)
    yield from own
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            subcommand = command.get_command(context, name)
            if subcommand is not None and not subcommand.hidden:
                yield from _examples(click.Context(subcommand, context, name), own)
        return
    has_example = any(f"{each.line} ".startswith(f"{path} ") for each in (*own, *of_group))
    if not has_example:
        yield _usage(command, path)


def _usage(command: click.Command, path: str) -> Example:
    """Return a command with its required parameters as an example."""
    words = [path]
    for parameter in command.params:
        if not parameter.required:
            continue
        if isinstance(parameter, click.Option):
            words.append(parameter.opts[0])
        words.append(parameter.metavar or parameter.human_readable_name.upper())
    task = command.get_short_help_str(limit=1000).rstrip(".")
    return Example(" ".join(words), task, keywords="")


def _terms(text: str) -> set[str]:
    """Return a text's short options, and its words in the singular and without synonyms."""
    terms = set(_SHORT_OPTION.findall(_NEGATIVE_NUMBER.sub("-N", text)))
    for word in _WORD.findall(text.lower()):
        singular = _PLURAL_S.sub("", word)
        terms.add(_TERM_OF.get(singular, singular))
    return terms
