"""The options of a copy."""

from collections.abc import Mapping
from typing import Literal, NamedTuple

from kavka.client.copy.model import Selector
from kavka.client.copy.stored import Cipher


class Options(NamedTuple):
    """The user's choices."""

    mode: Literal["copy", "dry-run", "verify"]
    topics: Selector
    groups: Selector
    topic_patterns: Mapping[str, Selector]  # each must match something in the first pass
    group_patterns: Mapping[str, Selector]
    new_name: str | None  # for the only selected topic
    until_ms: int | None
    with_access: bool | None  # copy ACLs and quotas; None if the user has not chosen
    allow_unencrypted: bool
    bytes_per_second: float | None
    is_exact: bool  # a restore keeps the retention of its topics
    fails_on_loss: bool
    target_options: str = ""  # with which a command in the report reaches the target
    skips_damage: bool = False  # the user accepts this kind of loss
    excludes_schemas: bool = False  # otherwise a backup has them, whichever topics are selected
    cipher: Cipher | None = None  # for the secrets in a backup

    @property
    def refuses_loss(self) -> bool:
        """Whether to refuse a change that would cause a loss, or only to report it."""
        return self.fails_on_loss and self.mode == "copy"
