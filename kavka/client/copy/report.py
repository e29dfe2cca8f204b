"""The result of a copy, which is also the output of ``--json``."""

import msgspec


class TopicReport(msgspec.Struct):
    """The progress of one topic."""

    partitions: int = 0
    records: int = 0  # copied by this run
    bytes: int = 0
    lag: int = 0  # offsets that the source had when the pass began, and the target still lacks


class Report(msgspec.Struct):
    """The progress of a run, and the findings of its latest pass."""

    topics: dict[str, TopicReport] = {}  # by their names on the target
    groups: list[str] = []
    acls: int = 0
    quotas: int = 0
    stored: dict[str, int] = {}  # the numbers of settings, users, tokens and so on
    lag: int = 0  # of all topics when the pass began
    not_copied: list[str] = []  # normal events, each with what to do about it
    not_compared: list[str] = []  # what a copy would write, and --verify leaves out
    lost: list[str] = []  # what the target should have and lacks; only --allow-loss accepts it
    errors: list[str] = []  # refusals, failures and differences
    warnings: list[str] = []
    absent_secrets: str = ""  # that a whole restore has not brought back, and how to get them
    snapshot: int | None = None  # the one that was written or restored

    def add_not_copied(self, text: str) -> None:
        """Add a line to :attr:`not_copied`, unless it is there."""
        if text not in self.not_copied:
            self.not_copied.append(text)

    def add_lost(self, text: str) -> None:
        """Add a line to :attr:`lost`, unless an earlier pass has."""
        if text not in self.lost:
            self.lost.append(text)
