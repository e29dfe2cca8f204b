"""The settings that a dead-letter topic needs (KIP-1191).

The broker enforces them for each letter. Commands and the console check them in advance, because
a group's config is accepted even if its topic is unusable, as in Kafka.
"""

from collections.abc import Mapping
from typing import Final

from kavka.config.topic import DEAD_LETTERS_ENABLE
from kavka.runtime.texts import tr

PREFIX: Final = "errors.deadletterqueue.topic.name.prefix"
AUTO_CREATE: Final = "errors.deadletterqueue.auto.create.topics.enable"
COPY: Final = "errors.deadletterqueue.copy.record.enable"

MISSING: Final = tr(
    "the topic does not exist; create it with %(setting)s=true", setting=DEAD_LETTERS_ENABLE
)
NOT_ENABLED: Final = tr("the topic needs %(setting)s=true", setting=DEAD_LETTERS_ENABLE)
NOT_ENCRYPTED: Final = tr("the records are encrypted, so the topic needs encryption.enable=true")
_COMPACTED: Final = tr("the topic is compacted, so it rejects every letter without a key")


def name_problem(topic: str, prefix: str) -> str | None:
    """Return why a dead-letter topic cannot have this name, or None."""
    if topic.startswith(prefix):
        return None
    return tr("its name must start with %(prefix)s (%(setting)s)", prefix=prefix, setting=PREFIX)


def topic_problem(configs: Mapping[str, str | None] | None, *, auto_create: bool) -> str | None:
    """Return why a topic would reject a group's letters, or None.

    ``configs`` are the topic's effective configs, or None if it does not exist.
    """
    if configs is None:
        return None if auto_create else MISSING
    if configs.get(DEAD_LETTERS_ENABLE) != "true":
        return NOT_ENABLED
    # Copies do not help: the record may have no key, or be deleted or too large to copy.
    is_compacted = "compact" in (configs.get("cleanup.policy") or "")
    return _COMPACTED if is_compacted else None
