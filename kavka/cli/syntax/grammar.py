"""Translation of ``kavka NOUN VERB [NAME]`` and of short options into the commands' own options.

Only words that the command would reject are translated, so a line in Kafka's syntax passes through
unchanged. A misspelled word is an error, which :mod:`~kavka.cli.syntax.hints` answers.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

import click

from kavka.cli.syntax import vocabulary
from kavka.runtime.addresses import with_default_port

_OWN_CONNECTION: Final = ("--bootstrap-server", "--command-config", "--context")
_CONNECTION: Final = ("-b", "--brokers", *_OWN_CONNECTION)
_SECURITY: Final = ("acls", "users")  # rpk has them below "security"
# kafkactl puts the verb first.
_OBJECTS: Final = ("topics", "groups", "acls", "users", "schemas", "brokers")
_LEADING_VERBS: Final = ("get", "list", "describe", "create", "alter", "delete")
_LISTED_BY_DEFAULT: Final = ("topics", "groups")


class _Argument(NamedTuple):
    """An option with its value, a bare word, or words that are left to click."""

    words: list[str]  # as the command gets them
    option: str = ""  # the option's own name
    value: str = ""
    is_bare: bool = False  # a verb or a NAME, which is also in ``value``
    is_renamed: bool = False  # the value followed another spelling of the option


def options_of(command: click.Command) -> dict[str, click.Option]:
    """Return a command's options by each of their spellings."""
    options = [each for each in command.params if isinstance(each, click.Option)]
    own = {name: each for each in options for name in each.opts}
    aliases = {}
    for alias, names in vocabulary.OPTIONS.items():
        if candidates := [own[name] for name in names if name in own]:
            aliases[alias] = candidates[0]
    return aliases | own


def path_of(context: click.Context) -> str:
    """Return the words that name a command, without the program."""
    return f"{path_of(context.parent)} {context.info_name}".lstrip() if context.parent else ""


def translate(context: click.Context, arguments: Sequence[str]) -> list[str]:
    """Return a command line in the syntax of the commands. Raises UsageError for a wrong word."""
    root = context
    words = _with_help_or_version_option(list(arguments))
    done: list[str] = []
    carried: list[str] = []  # connection options that precede the command that takes them
    while True:  # each round descends by one subcommand
        command = context.command
        for_group, for_command, words = _split_connection_options(command, words)
        done += for_group
        carried += for_command
        if context is root:
            words = _with_noun_first(words)

        if phrase := _phrase(context, words):
            return translate(root, carried + _expand(root, phrase, words[1:]))
        if not isinstance(command, click.Group):
            words = words or _default_verb(context, carried)
            return done + _translate_arguments(context, carried + words)
        name = _subcommand_name(context, command, words)
        if name is None:
            return done + _with_long_help(words)

        subcommand = command.get_command(context, name)
        assert subcommand is not None
        context = click.Context(subcommand, context, name)
        done.append(name)
        words = words[1:]


# -- finding the command --------------------------------------------------------------------


def _with_help_or_version_option(words: list[str]) -> list[str]:
    if words[:1] == ["help"]:
        return [*words[1:], "--help"]
    if words == ["version"]:
        return ["--version"]
    return words


def _split_connection_options(
    command: click.Command, words: list[str]
) -> tuple[list[str], list[str], list[str]]:
    """Return the leading connection options that a group takes, the other ones, and the rest."""
    own = {name for each in command.params for name in each.opts}
    for_group: list[str] = []
    for_command: list[str] = []
    while words:
        option, equals, _ = words[0].partition("=")
        if option not in _CONNECTION:
            break
        count = 1 if equals else 2
        if isinstance(command, click.Group) and option in own:
            for_group += words[:count]
        else:
            for_command += words[:count]
        words = words[count:]
    return for_group, for_command, words


def _with_noun_first(words: list[str]) -> list[str]:
    """Reorder the lines of other tools, such as ``security acl list`` and ``get topics``."""
    match words:
        case ["security", noun, *rest] if _known(noun, _SECURITY):
            return [noun, *rest]
        case [verb, noun, *rest] if verb in _LEADING_VERBS and _known(noun, _OBJECTS):
            return [noun, verb, *rest]
    return words


def _phrase(context: click.Context, words: list[str]) -> list[str]:
    """Return the words of another command, if that does the work which the next word names."""
    if not words:
        return []
    typed = f"{path_of(context)} {words[0]}".lstrip()
    return vocabulary.PHRASES.get(typed, "").split()


def _expand(root: click.Context, phrase: list[str], words: list[str]) -> list[str]:
    """Join a phrase and its arguments. An option that ends it takes the NAME, wherever that is."""
    *without_option, option = phrase
    if not _is_option(option):
        return phrase + words
    assert isinstance(root.command, click.Group)
    command = root.command.get_command(root, phrase[0])
    assert command is not None
    options = options_of(command)
    arguments = _scan(words, options)
    if options[option].is_flag:  # --from-beginning, which is only a default
        has_start = _given(arguments).keys() & {option, "--offset", "--share"}
        return (without_option if has_start else phrase) + words
    if names := _bare_words(arguments):
        return [*phrase, names[0], *_words(arguments, skip_bare=1)]
    return without_option + _words(arguments)


def _default_verb(context: click.Context, connection: list[str]) -> list[str]:
    """Return the verb, if any, of a command that has no arguments but connection options."""
    is_own_syntax = any(each.startswith(_OWN_CONNECTION) for each in connection)
    is_completing = context.find_root().resilient_parsing
    if is_own_syntax or is_completing:
        return []
    return ["list"] if path_of(context) in _LISTED_BY_DEFAULT else []


def _subcommand_name(context: click.Context, group: click.Group, words: list[str]) -> str | None:
    """Return the subcommand that the next word names, or None if an option or nothing follows."""
    if not words:
        return None
    word = words[0]
    names = group.list_commands(context)
    # A verb may look like one of Kafka's flags, as in "users --list".
    name = _known(word.removeprefix("--") if context.parent else word, names)
    if name is None and not word.startswith("-"):
        raise _wrong_word(context, word, names)
    return name


def _known(word: str, names: Collection[str]) -> str | None:
    """Return the name that a word stands for: itself, its plural or singular, or a synonym."""
    others = (f"{word}s", word.removesuffix("s"), vocabulary.SYNONYMS.get(word))
    harmless = (each for each in others if each not in vocabulary.DESTRUCTIVE)
    return next((each for each in (word, *harmless) if each in names), None)


def _wrong_word(context: click.Context, word: str, names: Collection[str]) -> click.UsageError:
    advice = f" Choose from: {', '.join(names)}" if context.parent else ""
    return click.UsageError(f"No such command {word!r}.{advice}", context)


# -- verbs and names ------------------------------------------------------------------------


def _translate_arguments(context: click.Context, words: Sequence[str]) -> list[str]:
    """Return a command's arguments, with options in place of its verb and its NAME."""
    path = path_of(context)
    arguments = _scan(words, options_of(context.command))
    # Only Kafka's own --topic may select the topics to change by a pattern.
    changes_topics = path == "topics" and _alters_or_deletes(arguments)
    if changes_topics:
        arguments = [_with_literal_topic(context, each) for each in arguments]
    bare = _bare_words(arguments)
    if not bare or _keeps_bare_words(path, arguments):
        return _words(arguments)

    added = []  # one option for each bare word that it replaces
    if verbs := vocabulary.VERBS.get(path):
        word = bare.pop(0)
        verb = _known(word, verbs)
        if verb is None:
            raise _wrong_word(context, word, verbs)
        added.append(verbs[verb])
        context.meta["verb"] = verb  # topics alter takes more options than --alter
    name_option = vocabulary.NAMES.get(path)
    if name_option and name_option not in _given(arguments):
        if changes_topics:
            bare = [_only_topic(context, name) for name in bare]
        elif added == ["--delete"]:
            _reject_group_named_offsets(context, bare)
        added += _as_options(context, name_option, bare)
    return added + _words(arguments, skip_bare=len(added))


def _keeps_bare_words(path: str, arguments: list[_Argument]) -> bool:
    """Return whether a line's bare words are neither a verb nor a NAME."""
    given = _given(arguments)
    wants_help = "--help" in _words(arguments)
    # Without a cluster or an entity, "configs alter" searches the settings for that word.
    searches_settings = path == "configs" and not _names_a_target(given)
    # In Kafka's syntax, a stray word must not become a target.
    actions = vocabulary.VERBS.get(path, {}).values()
    has_kafkas_action = any(flag.partition("=")[0] in given for flag in actions)
    return wants_help or searches_settings or has_kafkas_action


def _names_a_target(given: Mapping[str, str]) -> bool:
    return any(given[name] for name in given.keys() - {"--topics", "--groups", "--markdown"})


def _alters_or_deletes(arguments: list[_Argument]) -> bool:
    if _given(arguments).keys() & {"--alter", "--delete"}:
        return True
    bare = _bare_words(arguments)
    return bool(bare and _known(bare[0], ("alter", "delete")))


def _reject_group_named_offsets(context: click.Context, names: list[str]) -> None:
    """Raise UsageError for ``groups delete offsets GROUP``, which lacks a hyphen."""
    if len(names) > 1 and _known(names[0], ["offsets"]):
        raise click.UsageError(
            f"This would delete whole groups, including one named {names[0]!r}. "
            "Say what you mean with --group, or with the verb delete-offsets",
            context,
        )


def _as_options(context: click.Context, option: str, names: list[str]) -> list[str]:
    """Return ``option=NAME`` for as many names as the option takes. Click rejects the others."""
    if not options_of(context.command)[option].multiple:
        names = names[:1]
    return [f"{option}={name}" for name in names]


def _with_literal_topic(context: click.Context, argument: _Argument) -> _Argument:
    if argument.option == "--topic" and argument.is_renamed:
        return argument._replace(words=["--topic", _only_topic(context, argument.value)])
    return argument


def _only_topic(context: click.Context, name: str) -> str:
    """Return the regular expression that matches no topic but ``name``."""
    if not re.fullmatch(r"[\w.-]+", name):
        raise click.UsageError(f"{name!r} is not a topic name. For a pattern, use --topic", context)
    return name.replace(".", r"\.")


# -- options --------------------------------------------------------------------------------


def _scan(words: Sequence[str], options: Mapping[str, click.Option]) -> list[_Argument]:
    """Group a command's words into arguments, and give each option its own name."""
    arguments: list[_Argument] = []
    rest = list(words)
    while rest:
        rest = _with_shorthand_replaced(rest, options)
        word = rest[0]
        if word == "--":
            return [*arguments, _Argument([word]), *map(_bare, rest[1:])]
        if not _is_option(word):
            arguments.append(_bare(rest.pop(0)))
            continue
        name, _ = _split_option(word)
        if name not in options:  # click shows the help or an error
            return [*arguments, _Argument(_with_long_help(rest))]
        count = _word_count(options[name], rest)
        arguments.append(_option_argument(options[name], rest[:count]))
        rest = rest[count:]
    return arguments


def _with_shorthand_replaced(words: list[str], options: Collection[str]) -> list[str]:
    """Replace a leading option of another tool, such as ``--print-keys`` or ``-o json``."""
    word, *rest = words
    if word in vocabulary.PRINTED and "--formatter-property" in options:
        return [f"--formatter-property=print.{vocabulary.PRINTED[word]}=true", *rest]
    if not _is_option(word) or "--output" in options:  # there, "-o json" names a file
        return words
    name, value = _split_option(word)
    if value is None:
        value = rest.pop(0) if rest else ""
    flag = vocabulary.FLAGS.get((name, value), "")
    return [flag, *rest] if flag in options else words


def _split_option(word: str) -> tuple[str, str | None]:
    """Return an option's name and any attached value, as in ``--topic=t``, ``-p3`` or ``-p=3``."""
    if word.startswith("--"):
        name, equals, value = word.partition("=")
        return name, value if equals else None
    name, value = word[:2], word[2:]
    return name, value.removeprefix("=") if value else None


def _word_count(option: click.Option, words: list[str]) -> int:
    """Return 2 if the option that begins ``words`` has the next word as its value, or else 1."""
    _, attached = _split_option(words[0])
    if option.is_flag or attached is not None or len(words) == 1:
        return 1
    value_is_optional = isinstance(option.flag_value, str)
    return 1 if value_is_optional and _is_option(words[1]) else 2


def _option_argument(option: click.Option, words: list[str]) -> _Argument:
    """Return the argument for the one or two words of an option."""
    own_name = option.opts[0]
    name, value = _split_option(words[0])
    if len(words) == 2:
        value = words[1]
    if name in option.opts:
        return _Argument(words, own_name, "true" if option.is_flag else value or "")
    if value is None:  # click reports that
        return _Argument([own_name], own_name)
    if name in _CONNECTION:
        value = with_default_port(value)
    return _Argument([own_name, value], own_name, value, is_renamed=True)


def _bare(word: str) -> _Argument:
    return _Argument([word], value=word, is_bare=True)


def _bare_words(arguments: list[_Argument]) -> list[str]:
    return [each.value for each in arguments if each.is_bare]


def _given(arguments: list[_Argument]) -> dict[str, str]:
    """Return the last value of each option."""
    return {each.option: each.value for each in arguments if each.option}


def _words(arguments: list[_Argument], *, skip_bare: int = 0) -> list[str]:
    """Return the arguments' words, without the first ``skip_bare`` bare ones."""
    words = []
    for each in arguments:
        if each.is_bare and skip_bare > 0:
            skip_bare -= 1
        else:
            words += each.words
    return words


def _with_long_help(words: list[str]) -> list[str]:
    return ["--help", *words[1:]] if words[:1] == ["-h"] else words


def _is_option(word: str) -> bool:
    return word.startswith("-") and word != "-"
