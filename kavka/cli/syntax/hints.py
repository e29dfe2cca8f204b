"""The search that answers a wrong command line with examples, which are shown and never run."""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from difflib import get_close_matches
from math import log
from typing import Final

import click

from kavka.cli.syntax.grammar import path_of
from kavka.cli.syntax.help_pages import SECTIONS, Example, examples_of

_SYNONYMS: Final = (  # the first word of each group stands for the others, in every command
    "create add new make generate, delete remove rm del drop destroy, list ls ps, broker node, "
    "describe inspect info show get detail view stat, record message msg, "
    "alter edit update set change modify increase, config configuration setting property"
)
_ADDRESS: Final = re.compile(r"(?<!\S)(-b|--boot\S*|\S*:\d+)(?!\S)")  # says nothing of the task
_ARGUMENT, _NOUN, _REJECTED = 2, 3, 4  # the weight of a word, by its place in the line
_NEARLY_AS_GOOD: Final = 0.8


def search(context: click.Context, arguments: Sequence[str], message: str) -> list[Example]:
    """Return up to three best examples for a line, and the best one of its own command."""
    path, order = path_of(context), " ".join(SECTIONS.values())  # the order breaks ties
    examples = sorted(_examples(context.find_root()), key=lambda e: order.find(e.line.split()[0]))
    index = {each: _terms(" ".join(each)) for each in examples}
    counts = Counter(term for terms in index.values() for term in terms)
    typed, noun = _terms(_ADDRESS.sub("", " ".join(arguments))), _terms(path)
    weights = dict.fromkeys(typed, _ARGUMENT) | dict.fromkeys(noun, _NOUN)
    for term in typed & _terms(message.partition(". ")[0]) - noun:  # perhaps mistyped or cut short
        longer = sorted(each for each in counts if term[2:] and each.startswith(term))
        weights |= dict.fromkeys(get_close_matches(term, counts, 1, 0.8) or longer[:1], _REJECTED)
    scores = Counter[Example]()
    for each, terms in index.items():
        named = _terms(re.split("-| [^a-z]", f"kavka {each.line}")[0])  # the noun and the verb
        for term in terms & weights.keys():
            # Rare words and a command's own name count most. Examples with keywords come first.
            points = 10 * log(len(index) / counts[term]) + 30 * (term in named) / len(named)
            scores[each] += weights[term] * int(points * (1 if each.keywords else 0.8))
    ranked = [each for each, _ in scores.most_common()]
    best = [each for each in ranked[:3] if scores[each] > _NEARLY_AS_GOOD * scores[ranked[0]]]
    own = [e for e in ranked if e.line.startswith(f"{path} ") and index[e] & typed - noun]
    return list(dict.fromkeys(best + own[:1]))


def _examples(context: click.Context, declared: Sequence[Example] = ()) -> Iterator[Example]:
    """Yield the declared examples, and the usage of each command that has none."""
    command, path = context.command, path_of(context)
    yield from (own := examples_of(command, path))
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            if (subcommand := command.get_command(context, name)) and not subcommand.hidden:
                yield from _examples(click.Context(subcommand, context, name), own)
    elif not any(f"{each.line} ".startswith(f"{path} ") for each in (*own, *declared)):
        for each in (parameter for parameter in command.params if parameter.required):
            path += f" {each.opts[0]}" if isinstance(each, click.Option) else ""
            path += f" {each.metavar or each.human_readable_name.upper()}"
        yield Example(path, command.get_short_help_str(1000).rstrip("."), "")


def _terms(text: str) -> set[str]:
    """Return a text's short options, and its words in the singular and without synonyms."""
    terms = set(re.findall(r"(?<![\w-])-[A-Za-z]\b", re.sub(r"-\d+", "-N", text)))
    for word in (re.sub("(?<=..[^su])s$", "", w) for w in re.findall("[a-z]{2,}", text.lower())):
        terms |= {s.split()[0] for s in _SYNONYMS.split(",") if word in s.split()} or {word}
    return terms
