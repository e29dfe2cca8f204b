"""Translation of ``kavka NOUN VERB [NAME]`` and of short options into the commands' own options.

Only words that the command would reject are translated, so a line in Kafka's syntax passes through
unchanged. A misspelled word is an error, which :mod:`~kavka.cli.syntax.hints` answers.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

import click

from kavka.cli.connection import with_default_port
from kavka.cli.syntax import vocabulary

_KAFKAS_CONNECTION: Final = ("--bootstrap-server", "--command-config")
_CONNECTION: Final = ("-b", "--brokers", *_KAFKAS_CONNECTION)
_SECURITY: Final = ("acls", "users")  # rpk has them below "security"
# kafkactl puts the verb first.
_OBJECTS: Final = ("topics", "groups", "acls", "users", "schemas", "brokers")
_LEADING_VERBS: Final = ("get", "list", "describe", "create", "alter", "delete")


class _Line(NamedTuple):
    """The arguments of one command."""

    words: list[str]  # with the options under their own names
    bare: list[int]  # the positions of the words that belong to no option
    given: dict[str, str]  # the options and their values
    renamed: list[int]  # the positions of the values of options that had another spelling


def options_of(command: click.Command) -> dict[str, click.Option]:
    """Return a command's options by each of their spellings."""
    own = {n: each for each in command.params if isinstance(each, click.Option) for n in each.opts}
    others = vocabulary.OPTIONS.items()
    return {alias: own[n] for alias, names in others for n in reversed(names) if n in own} | own


def translate(context: click.Context, arguments: Sequence[str]) -> list[str]:
    """Return a command line in the syntax of the commands. Raises UsageError for a wrong word."""
    root, words = context, list(arguments)
    if words[:1] == ["help"]:
        words = [*words[1:], "--help"]
    elif words == ["version"]:
        words = ["--version"]
    done: list[str] = []
    carried: list[str] = []  # connection options that precede the command that takes them
    while True:
        command, path = context.command, path_of(context)
        own = {name for each in command.params for name in each.opts}
        while words and (option := words[0].partition("=")[0]) in _CONNECTION:
            count = 1 if "=" in words[0] else 2
            stays = isinstance(command, click.Group) and option in own
            (done if stays else carried).extend(words[:count])
            del words[:count]
        if not path and words[1:] and words[0] == "security" and _known(words[1], _SECURITY):
            del words[0]
        if not path and words[1:] and words[0] in _LEADING_VERBS and _known(words[1], _OBJECTS):
            words[:2] = words[1], words[0]
        if words and (phrase := vocabulary.PHRASES.get(f"{path} {words[0]}".lstrip())) is not None:
            return translate(root, [*carried, *_expand(root, phrase.split(), words[1:])])
        if not isinstance(command, click.Group):
            is_kafkas = any(each.startswith(_KAFKAS_CONNECTION) for each in carried)
            if path in ("topics", "groups") and not (words or is_kafkas or root.resilient_parsing):
                words = ["list"]
            return [*done, *_translate_arguments(context, [*carried, *words])]
        names = command.list_commands(context)
        name = _known(words[0].removeprefix("--" if path else ""), names) if words else None
        if name is None:
            if words and not words[0].startswith("-"):
                raise _wrong_word(context, words[0], names)
            return [*done, *_with_long_help(words)]
        subcommand = command.get_command(context, name)
        assert subcommand is not None
        context = click.Context(subcommand, context, name)
        done.append(name)
        del words[0]


def path_of(context: click.Context) -> str:
    """Return the words that name a command, without the program."""
    return f"{path_of(context.parent)} {context.info_name}".lstrip() if context.parent else ""


def _expand(root: click.Context, phrase: list[str], arguments: list[str]) -> list[str]:
    """Join a phrase and its arguments. An option that ends it takes the NAME, wherever that is."""
    assert isinstance(root.command, click.Group)
    if _is_option(phrase[-1]) and (command := root.command.get_command(root, phrase[0])):
        words, bare, given, _ = _scan(arguments, options := options_of(command))
        if options[phrase[-1]].is_flag:
            has_start = given.keys() & {phrase[-1], "--offset", "--share"}
            return [*(phrase[:-1] if has_start else phrase), *arguments]
        if not bare:
            return [*phrase[:-1], *words]
        arguments = [words.pop(bare[0]), *words]
    return [*phrase, *arguments]


def _known(word: str, names: Collection[str]) -> str | None:
    """Return the name that a word stands for: itself, its plural or singular, or a synonym."""
    others = (f"{word}s", word.removesuffix("s"), vocabulary.SYNONYMS.get(word))
    harmless = (each for each in others if each not in vocabulary.DESTRUCTIVE)
    return next((each for each in (word, *harmless) if each in names), None)


def _wrong_word(context: click.Context, word: str, names: Collection[str]) -> click.UsageError:
    advice = f" Choose from: {', '.join(names)}" if context.parent else ""
    return click.UsageError(f"No such command {word!r}.{advice}", context)


def _translate_arguments(context: click.Context, arguments: Sequence[str]) -> list[str]:
    path, options = path_of(context), options_of(context.command)
    words, bare, given, renamed = _scan(arguments, options)
    actions = {*given, *(f"--{_known(words[at], ['alter', 'delete'])}" for at in bare[:1])}
    # Only Kafka's own --topic may select the topics to change by a pattern.
    if literal := path == "topics" and bool(actions & {"--alter", "--delete"}):
        for at in (each for each in renamed if words[each - 1] == "--topic"):
            words[at] = _only_topic(context, words[at])
    # Without a cluster or an entity, "configs alter" searches the settings for that word.
    if not bare or "--help" in words or (path == "configs" and not _names_a_target(given)):
        return words
    added = []
    if verbs := vocabulary.VERBS.get(path):
        if any(flag.partition("=")[0] in given for flag in verbs.values()):
            return words  # Kafka's syntax, in which a stray word must not become a target
        verb = _known(words[bare[0]], verbs)
        if verb is None:
            raise _wrong_word(context, words[bare[0]], verbs)
        added.append(verbs[verb])
        context.meta["verb"] = verb  # topics alter takes more options than --alter
    option = vocabulary.NAMES.get(path)
    if option and option not in given:
        names = [words[at] for at in bare[len(added) :]]
        if literal:
            names = [_only_topic(context, name) for name in names]
        elif added == ["--delete"] and names[1:] and _known(names[0], ["offsets"]):
            raise click.UsageError(
                f"This would delete whole groups, including one named {names[0]!r}. "
                "Say what you mean with --group, or with the verb delete-offsets",
                context,
            )
        added += [f"{option}={name}" for name in (names if options[option].multiple else names[:1])]
    used = bare[: len(added)]
    return [*added, *(word for at, word in enumerate(words) if at not in used)]


def _names_a_target(given: Mapping[str, str]) -> bool:
    return any(given[name] for name in given.keys() - {"--topics", "--groups", "--markdown"})


def _only_topic(context: click.Context, name: str) -> str:
    """Return the regular expression that matches no topic but ``name``."""
    if not re.fullmatch(r"[\w.-]+", name):
        raise click.UsageError(f"{name!r} is not a topic name. For a pattern, use --topic", context)
    return name.replace(".", r"\.")


def _scan(arguments: Sequence[str], options: Mapping[str, click.Option]) -> _Line:
    line, rest = _Line([], [], {}, []), list(arguments)
    while rest:
        word = rest.pop(0)
        if word == "--":
            line.words.append(word)
            line.bare.extend(range(len(line.words), len(line.words) + len(rest)))
            break
        if not _is_option(word):
            line.bare.append(len(line.words))
            line.words.append(word)
            continue
        if word in vocabulary.PRINTED and "--formatter-property" in options:
            word = f"--formatter-property=print.{vocabulary.PRINTED[word]}=true"
        name, attached, value = word.partition("=")
        if word[1] != "-":  # -p3 or -p=3
            name, attached, value = word[:2], word[2:], word[2:].removeprefix("=")
        option = options.get(name)
        flag = vocabulary.FLAGS.get((name, value if attached or not rest else rest[0]), "")
        if flag in options and "--output" not in options:
            rest[: 0 if attached else 1] = [flag]
            continue
        if option is None:  # click shows the help or an error
            line.words.extend(_with_long_help([word, *rest]))
            return line
        spelled = [word]
        if option.is_flag:
            value = "true"
        # An option with a text as its flag_value may go without a value.
        elif (
            rest
            and not attached
            and not (isinstance(option.flag_value, str) and _is_option(rest[0]))
        ):
            value = rest.pop(0)
            spelled.append(value)
        if name not in option.opts:
            value = with_default_port(value) if name in _CONNECTION else value
            spelled = [option.opts[0], value] if attached or spelled[1:] else [option.opts[0]]
            line.renamed.extend(range(len(line.words) + 1, len(line.words) + len(spelled)))
        line.given[option.opts[0]] = value
        line.words.extend(spelled)
    line.words.extend(rest)
    return line


def _with_long_help(words: list[str]) -> list[str]:
    return ["--help", *words[1:]] if words[:1] == ["-h"] else words


def _is_option(word: str) -> bool:
    return word.startswith("-") and word != "-"
