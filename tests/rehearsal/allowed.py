"""All that a step may lose, interrupt or change. Each entry names where the manual says so."""

import re
from typing import NamedTuple

from tests.rehearsal.site import Violation


class Allowed(NamedTuple):
    """Regular expressions for the steps, and for the kind and the text of their violations."""

    steps: str
    kind: str
    text: str
    manual: str


_EXPANSION_CHANGES = (
    r"zookeeper\.connect is '.+'",
    r"inter\.broker\.listener\.name is 'REPLICATION'",
    r"(default|offsets\.topic)\.replication\.factor is '3'",
    r"(transaction\.state\.log|share\.coordinator\.state\.topic)\.replication\.factor is '3'",
    r"(transaction\.state\.log|share\.coordinator\.state\.topic)\.min\.isr is '2'",
    r"min\.insync\.replicas of __(transaction|share_group)_state is '2'",
)

ALLOWED = [
    Allowed("upgrade", "settings", r"validate\.all\.batches.* is 'true'", "upgrade.md#brokers"),
    Allowed(
        "upgrade|expand",
        "settings",
        r"^min\.insync\.replicas.* is '2' instead of '1'",
        "reference/cluster.md#the-minimum-isr",
    ),
    Allowed(
        "expand|expand-instance",
        "settings",
        f"^({'|'.join(_EXPANSION_CHANGES)}) instead of",
        "reference/cluster.md#added-replicas",
    ),
    Allowed(
        "expand-instance", "settings", r"min\.insync\.replicas.* is '2'", "instances.md#scale-up"
    ),
    Allowed(
        "more-brokers|fewer-brokers",
        "settings",
        r"brokers\.per\.machine",
        "cores.md#grow-a-running-cluster",
    ),
    Allowed(
        "rotate-broker-password",
        "settings",
        r"super\.users",
        "cluster-maintenance.md#change-the-inter-broker-password",
    ),
    # Users and ACLs are gone until the operator has set them again.
    Allowed(
        "recover-lost-zookeeper",
        "writes|groups",
        "AUTHORIZATION|AUTHENTICATION",
        "cluster-recovery.md#recover-zookeepers-data",
    ),
    Allowed(
        "recover-lost-metadata",
        "writes|groups",
        "AUTHORIZATION|AUTHENTICATION",
        "operations.md#lost-metadata",
    ),
    # On a busy machine, these steps stop all brokers for longer than a transaction's timeouts.
    Allowed(
        "recover-.*|restore-files",
        "open-clients",
        "-transactional fails: .*(?i:invalid_?txn_?state|fenced|timed out)",
        "operations.md#clients-during-a-recovery",
    ),
    # It dies if a broker stops during its FindCoordinator request.
    Allowed(
        ".*",
        "open-clients",
        "aiokafka-transactional fails: .*KafkaConnectionError",
        "reference/operations.md#running-clients",
    ),
    # On a busy machine, even a standalone broker's restart can outlast a request's timeout.
    Allowed(
        ".*",
        "open-clients",
        "kafka-python-transactional hangs: it dropped a request",
        "reference/operations.md#running-clients",
    ),
    Allowed(
        "retire-machine|replace-machine|fewer-brokers",
        "open-clients",
        "librdkafka-admin fails: .*waiting for controller",
        "reference/operations.md#running-clients",
    ),
    # It keeps the id of a controller that is missing from its metadata.
    Allowed(
        ".*",
        "open-clients",
        "kafka-python-admin fails: .*UnknownBrokerIdError",
        "reference/operations.md#running-clients",
    ),
    Allowed("repair-damage", "damaged-file", "Found damaged", "operations.md#damaged-files"),
]


def is_allowed(step: str, violation: Violation) -> bool:
    return any(
        re.fullmatch(each.steps, step)
        and re.fullmatch(each.kind, violation.kind)
        and re.search(each.text, violation.text)
        for each in ALLOWED
    )
