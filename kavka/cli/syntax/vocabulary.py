"""The words that :mod:`~kavka.cli.syntax.grammar` translates, many from rpk, kaf and kafkactl."""

from typing import Final


def _flags(verbs: str) -> dict[str, str]:
    return {verb: f"--{verb}" for verb in verbs.split()}


VERBS: Final = {
    "acls": _flags("list add remove"),
    "configs": _flags("describe alter"),
    "elect": {each: f"--election-type={each}" for each in ("preferred", "unclean")},
    "groups": _flags("list describe delete reset-offsets delete-offsets"),
    "reassign": _flags("generate execute verify cancel list"),
    "scrub": _flags("start"),
    "topics": _flags("list describe create alter delete"),
}
"""The option that each verb stands for, in the commands that have no subcommands."""

NAMES: Final = {
    **dict.fromkeys(("topics", "consume", "produce", "elect", "export", "import"), "--topic"),
    **dict.fromkeys(("records find", "records offsets", "records delete"), "--topic"),
    "groups": "--group",
    "transactions describe": "--transactional-id",
}
"""The option that a command's NAME stands for."""

SYNONYMS: Final = {
    "consumer-group": "groups",
    "consumer-groups": "groups",
    "create": "add",
    "describe": "show",
    "get": "list",
    "ls": "list",
    "show": "describe",
    "start": "serve",
}
"""Replacements for a noun or verb that does not exist in its place."""

PHRASES: Final = {
    **dict.fromkeys(("broker", "brokers", "node", "nodes", "cluster metadata"), "cluster info"),
    **{f"cluster info {verb}": "cluster info" for verb in ("describe", "get", "list", "ls")},
    "cluster describe": "cluster info",
    "cluster health": "doctor",
    "topics alter-config": "configs --alter --topic",
    "topics consume": "consume --from-beginning",  # as in rpk, unless an offset is given
    "topics produce": "produce",
}
"""Words whose work another command does."""

OPTIONS: Final = {
    "-b": ("--bootstrap-server",),
    "-c": ("--config",),
    "-g": ("--group",),
    "-H": ("--header",),
    "-k": ("--key",),
    "-n": ("--max-messages", "--limit"),
    "-o": ("--output", "--offset"),
    "-p": ("--partitions", "--partition"),
    "-r": ("--replication-factor",),
    "-t": ("--topic",),
    "--brokers": ("--bootstrap-server",),
    "--num": ("--max-messages",),
    "--replicas": ("--replication-factor",),
    "--set": ("--add-config",),
}
"""Other spellings of options. Each stands for the first of its options that the command has."""

FLAGS: Final = {
    ("-o", "json"): "--json",
    **{(o, at): "--from-beginning" for o in ("-o", "--offset") for at in ("start", "oldest")},
}
"""Options with a value that stand for a flag."""

PRINTED: Final = {
    "--print-headers": "headers",
    "--print-keys": "key",
    "--print-partitions": "partition",
    "--print-timestamps": "timestamp",
}
"""Flags that stand for a ``print.*`` formatter property."""

DESTRUCTIVE: Final = frozenset({
    "abort", "cancel", "delete", "delete-offsets", "forceTerminateTransaction", "prune", "recover",
    "remove", "revoke", "salvage", "unclean", "unregister",
})  # fmt: skip
"""Words that run only when spelled exactly."""
