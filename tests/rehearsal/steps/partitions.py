"""Procedures that move replicas."""

import contextlib
import json
import time
from collections.abc import Iterator

from tests.rehearsal.site import Site, Violation
from tests.rehearsal.step import replicated, step

THROTTLE = 3_000_000
_FETCH_BYTES = 1 << 20


@contextlib.contextmanager
def throttled(site: Site) -> Iterator[str]:
    """Yield the throttle option, and report a broker that gets its new replicas too fast.

    A slow machine only lowers the rate, so it cannot fail this.
    """
    before = {broker: site.sizes(broker) for broker in site.brokers}
    started = time.monotonic()
    yield f"--throttle {THROTTLE}"
    seconds = time.monotonic() - started
    for broker, old in before.items():
        new = [size for partition, size in site.sizes(broker).items() if partition not in old]
        # A replica pauses after each fetch, so its last one is free.
        paid = sum(max(size - _FETCH_BYTES, 0) for size in new)
        if paid > THROTTLE * (seconds + 1):
            text = f"broker {broker.id} copied {sum(new)} bytes in {seconds:.1f} s"
            site.violations.append(Violation("throttle", text))


def execute(site: Site, partitions: list[dict]) -> None:
    """Start all moves at once. If an interruption is due, cancel them and start again."""
    plan = site.write("plan.json", json.dumps({"version": 1, "partitions": partitions}))
    option = f"--reassignment-json-file {plan}"
    with throttled(site) as throttle:
        if site.take_interruption():
            site.kavka(f"reassign --execute {option} {throttle}")
            site.kavka(f"reassign --cancel {option}")
            site.was_interrupted = True
            site.await_in_sync()
            site.await_no_leftovers()
        site.kavka(f"reassign --execute {option} {throttle}")
        site.lengthy(f"reassign verify {option} --wait {site.connection()}")
    site.await_in_sync()
    site.await_no_leftovers()


def move_all_to(site: Site, broker_ids: list[int]) -> None:
    topics = [{"topic": each.name} for each in site.metadata().topics]
    file = site.write("topics.json", json.dumps({"version": 1, "topics": topics}))
    brokers = ",".join(map(str, broker_ids))
    out = site.kavka(f"reassign generate --topics-to-move-json-file {file} --broker-list {brokers}")
    plan = site.write("plan.json", out.splitlines()[-1])
    with throttled(site) as throttle:
        options = f"--reassignment-json-file {plan} {throttle} {site.connection()}"
        site.lengthy(f"reassign --execute --wait {options}")
    site.await_no_leftovers()


def spread(site: Site) -> None:
    with throttled(site) as throttle:
        site.lengthy(f"cluster spread {throttle} {site.connection()}")
    unused = {each.id for each in site.brokers}
    for (topic, _), replicas in site.assignment().items():
        if topic in site.topics:  # internal topics may spread by themselves
            unused -= set(replicas)
    assert not unused, f"the spread moved nothing to the brokers {sorted(unused)}"


def replicate_all(site: Site) -> None:
    with throttled(site) as throttle:
        options = f"--all --replication-factor 3 {throttle}"
        site.lengthy(f"cluster replicate {options} {site.connection()}")


@step("tools.md#reassign-partitions", replicated)
def reassign_and_replicate(site, load):
    """Take each partition's first replica away, and then raise the replication factor again."""
    plan = [
        {"topic": topic, "partition": index, "replicas": replicas[1:]}
        for (topic, index), replicas in site.assignment().items()
    ]
    execute(site, plan)
    replicate_all(site)
