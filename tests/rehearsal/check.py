"""The one check that follows every step, from the outside and through every broker."""

import functools
import json
import re
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from tests.rehearsal.allowed import is_allowed
from tests.rehearsal.probe import BROKER, TOPIC
from tests.rehearsal.site import Site, Violation

_SETTLE_SECONDS = 30  # for followers, caches and consoles to learn the latest changes
# A broker's identity, addresses and files. The effects of those on listeners are checked instead.
_OWN_SETTINGS = re.compile(
    r"(broker|node)\.id.*|host\.name|log\.dirs"
    r"|.*listeners?|listener\.security\.protocol\.map"
    r"|(listener\.name\.\w+\.)?ssl\.(keystore\..+|truststore\..+|key\.password)"
)
_ALARMING_LINE = re.compile(r"Started to copy a log again.*|Found damaged records.*")
_LINE_BEFORE_TRACEBACK = re.compile(r"^.+(?=\nTraceback \(most recent)", re.MULTILINE)


class Check:
    """The check, with what it remembers from one step to the next."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._expected: dict[str, object] = {}  # the settings after the previous step
        self._latest: dict[str, object] = {}
        self._log_positions: dict[Path, int] = {}
        self._known: set[Violation] = set()

    def after(self, step: str) -> list[Violation]:
        """Return the violations that are new, and that the manual does not allow the step."""
        site = self._site
        parts = {"metadata": self._metadata, "records": self._records, "settings": self._settings}
        parts |= {name: functools.partial(f.check, site) for name, f in site.features.items()}
        parts["leftovers"] = site.leftover_logs
        parts["doctor"] = self._doctor
        found = {kind: self._run(step, kind, part) for kind, part in parts.items()}
        started = time.monotonic()
        is_last = False
        while any(found.values()) and not is_last:
            waited = time.monotonic() - started
            is_last = waited > _SETTLE_SECONDS
            time.sleep(min(waited / 2, 10))  # polls take CPU from what they wait for
            found = {kind: self._run(step, kind, parts[kind]) for kind in found if found[kind]}
        lasting = [each for violations in found.values() for each in violations]
        self._known.update(lasting)
        self._expected = self._latest
        return lasting + self.during(step)

    def during(self, step: str) -> list[Violation]:
        """Return the violations that clients and brokers have noted since the previous call."""
        noted = dict.fromkeys([*self._site.violations, *self._alarming_lines()])
        self._site.violations.clear()
        return [each for each in noted if not is_allowed(step, each)]

    def _run(self, step: str, kind: str, part: Callable[[], Iterable[str]]) -> list[Violation]:
        texts = []
        try:
            texts.extend(part())
        except (AssertionError, OSError) as error:
            texts.append(f"{type(error).__name__}: {error}")
        found = [Violation(kind, text) for text in dict.fromkeys(texts)]
        return [each for each in found if each not in self._known and not is_allowed(step, each)]

    def _metadata(self) -> Iterator[str]:
        site = self._site
        for broker in site.brokers:
            for listener, address in site.listeners_of(broker).items():
                where = f"{listener} of broker {broker.id}"
                with site.probe(address) as probe:
                    metadata = probe.metadata()
                advertised = {each.node_id: (each.host, each.port) for each in metadata.brokers}
                if advertised != {b.id: site.listeners_of(b)[listener] for b in site.brokers}:
                    yield f"{where} advertises {advertised}"
                topics = {t.name: len(t.partitions) for t in metadata.topics if t.name[0] != "_"}
                expected = {each.name: each.partitions for each in site.topics.values()}
                if different := topics.items() ^ expected.items():
                    yield f"{where} differs in the topics {sorted(different)}"
        hosts = {each.id: each.address.host for each in site.brokers}
        for (topic, index), replicas in site.assignment().items():
            has_all_replicas = len(replicas) == min(3, len(hosts))
            is_spread = len(set(map(hosts.get, replicas))) == min(3, len(set(hosts.values())))
            if not (has_all_replicas and is_spread):
                yield f"{topic}-{index} has the replicas {replicas}"

    def _records(self) -> Iterator[str]:
        site = self._site
        assignment = site.assignment()
        for broker in site.brokers:
            with site.probe(broker.address) as probe:
                for (name, index), replicas in assignment.items():
                    topic = site.topics.get(name)
                    if broker.id not in replicas or not topic or not topic.is_modelled:
                        continue
                    try:
                        records = probe.read(name, index, topic.start_offset)
                        wrong = list(topic.differences(index, records))
                    except AssertionError as error:
                        wrong = [str(error)]
                    yield from (f"{name}-{index} on broker {broker.id}: {each}" for each in wrong)

    def _settings(self) -> Iterator[str]:
        """Compare the settings with those after the previous step, and new ones between brokers."""
        self._latest = {}
        for where, name, value in self._settings_in_effect():
            first = self._latest.setdefault(name, value)
            expected = self._expected.get(name, first)
            if value != expected:
                yield f"{name} is {value!r} instead of {expected!r} on {where}"

    def _settings_in_effect(self) -> Iterator[tuple[str, str, object]]:
        site = self._site
        for broker in site.brokers:
            where = f"broker {broker.id}"
            with site.probe(broker.address) as probe:
                for name, value in probe.configs(BROKER, broker.id).items():
                    if not _OWN_SETTINGS.fullmatch(name):
                        yield where, name, value
                for topic in probe.metadata().topics:
                    for name, value in probe.configs(TOPIC, topic.name).items():
                        yield where, f"{name} of {topic.name}", value
        if site.is_secure:
            yield "the cluster", "the list of ACLs", sorted(site.kavka("acls list").splitlines())

    def _doctor(self) -> Iterator[str]:
        """Expect neither a failure nor advice, because every step ends with a healthy cluster."""
        site = self._site
        for broker in site.brokers:
            done = site.program.run_inline(
                f"doctor --json {site.connection(broker.address)}".split()
            )
            findings = json.loads(done.stdout or "[]")
            remarks = [each for each in findings if not (each["good"] and each["conclusive"])]
            for each in remarks:
                if self._is_due(each["detail"]):
                    continue
                verdict = "fails" if each["conclusive"] else "advises"
                yield f"{verdict}: {each['step']} {each['subject']}: {each['detail']}"
            if done.returncode and not any(each["conclusive"] for each in remarks):
                yield f"exits with {done.returncode}: {done.stderr}"

    def _is_due(self, advice: str) -> bool:
        """Return whether a step has given cause for advice, which outlasts that step."""
        if advice.startswith("Records may have been lost"):
            return self._site.has_only_copy_lost_power
        return self._site.has_killed and advice.startswith("Broker crashed")

    def _alarming_lines(self) -> Iterator[Violation]:
        for path in self._site.log_files:
            with path.open(errors="replace") as log:
                log.seek(self._log_positions.get(path, 0))
                text = log.read()
                self._log_positions[path] = log.tell()
            where = path.relative_to(self._site.directory)
            for line in _ALARMING_LINE.findall(text):
                is_deliberate = f" file={self._site.damaged_file} " in line
                yield Violation("damaged-file" if is_deliberate else "logs", f"{where}: {line}")
            for line in _LINE_BEFORE_TRACEBACK.findall(text):
                yield Violation("traceback", f"{where}: {line}")
