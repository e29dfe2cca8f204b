"""The axes of the matrix: procedures, interruptions and setups.

At first the topic has two partitions, on the brokers ``ABC`` and ``CAB``. C is the controller.
"""

from collections.abc import Callable
from operator import methodcaller as do
from typing import NamedTuple

from kavka.protocol.errors import ErrorCode
from kavka.protocol.topics import GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC
from tests.simulator.agreement import stored_config
from tests.simulator.interruptions.operator import CHANGED_RETENTION, USER
from tests.simulator.interruptions.site import TOPIC, Site

FIRST_ASSIGNMENT = ("ABC", "CAB")
INTERNAL = (GROUP_METADATA_TOPIC, TRANSACTION_STATE_TOPIC)


class Procedure(NamedTuple):
    """Something that an operator does. ``action`` and ``preparation`` take the ``Operator``."""

    action: Callable
    effect: Callable[[Site], bool] | None = None  # holds if the procedure reported success
    preparation: tuple[Callable, ...] = ()
    brokers: str = "ABCD"
    has_coordinators: bool = False  # a group and transactions are in use, coordinated by A
    has_disk_steps: bool = False  # changes of A's directories count as steps
    writes_while_preparing: bool = False
    refusal: ErrorCode | None = None  # the right response, unless the procedure is interrupted


def is_on(*assignment, topic=TOPIC):
    return lambda site: site.assignment(topic) == list(assignment)


def _move(*targets, **options):
    return Procedure(do("move", *targets), is_on(*targets), **options)


def _is_cancelled(site):
    return all(sorted(replicas) == [*"ABC"] for replicas in site.assignment())


def _has_changed_retention(site):
    return stored_config(site.zookeeper, "topics", TOPIC)["retention.ms"] == CHANGED_RETENTION


# D catches up, and the move waits for E.
_BLOCKED = {"brokers": "ABCDE", "preparation": (do("kill", "E"), do("move", "DEB", "DEB"))}

# D catches up, and the move waits for the old replica E.
_DEGRADED = (do("move", "ABE"), do("kill", "E"), do("move", "AED"))


def _cancel_degraded(*preparation, **options):
    return Procedure(
        do("move", None),
        lambda site: sorted(site.assignment()[0]) == [*"ABE"],
        (*_DEGRADED, *preparation),
        brokers="ABCDE",
        writes_while_preparing=True,
        **options,
    )


PROCEDURES = {
    "create": Procedure(do("create", "ABC", "CAB"), is_on("ABC", "CAB"), (do("delete"),)),
    "create-slowly": Procedure(do("create_slowly", *["CD"] * 5), is_on(*["CD"] * 5, topic="wide")),
    "delete": Procedure(do("delete"), is_on()),
    "recreate": Procedure(do("recreate", "DBC"), is_on("DBC")),
    "extend": Procedure(do("add_third_partition", "BDA"), is_on("ABC", "CAB", "BDA")),
    "move": _move("DBC", "DAB"),
    "grow": _move("ABCD", "CAB"),
    "shrink": _move("BC", "CA"),
    "cancel": Procedure(do("move", None, None), _is_cancelled, **_BLOCKED),
    "cancel-degraded": _cancel_degraded(),
    "cancel-second-copy": _cancel_degraded(
        do("kill", "B"), refusal=ErrorCode.INVALID_REPLICA_ASSIGNMENT
    ),
    "cancel-last-copy": _cancel_degraded(
        do("kill", "B"), do("kill", "A"), refusal=ErrorCode.INVALID_REPLICA_ASSIGNMENT
    ),
    "replace": _move("BCA", "DBC", **_BLOCKED),
    "evacuate": _move("DBC", "CDB", preparation=(do("kill", "A"),)),
    "elect": Procedure(do("elect"), preparation=(do("move", "BAC", "ABC"),)),
    "user": Procedure(do("add_user"), lambda site: stored_config(site.zookeeper, "users", USER)),
    "move-coordinators": Procedure(
        do("move", "DBC", topics=INTERNAL),
        is_on("DBC", topic=GROUP_METADATA_TOPIC),
        has_coordinators=True,
    ),
    "shutdown": Procedure(do("shut_down", "A")),
    "shutdown-controller": Procedure(do("shut_down", "C")),
    "shutdown-coordinator": Procedure(do("shut_down", "A"), has_coordinators=True),
    "failover": Procedure(do("kill", "A")),
    "failover-controller": Procedure(do("kill", "C")),
    "return": Procedure(do("start", "B"), preparation=(do("kill", "B"), do("recreate", "DBC"))),
    "late-request": Procedure(
        do("thaw", "B", do("delete")), is_on("DAC"), (do("freeze", "B"), do("recreate", "DAC"))
    ),
    "config": Procedure(do("change_retention"), _has_changed_retention),
    "grant": Procedure(do("grant"), Site.acls),
    "revoke": Procedure(do("revoke"), lambda site: not site.acls(), preparation=(do("grant"),)),
    "disk": Procedure(do("swap_disks", "A"), has_disk_steps=True),
}

FAULTS = (
    "kill:C",
    "kill:actor",
    "lose_power:actor",
    "expire:C",
    "expire:actor",
    "lose_responses:actor",
    "pause:actor",
)
"""A method of ``Site``, and its victim. The actor is the broker that has taken the step."""

RIVALS = (
    *("create", "delete", "recreate", "extend", "move", "cancel", "replace"),
    *("elect", "shutdown", "config", "disk"),
)
"""The procedures that a second operator starts. ``replace`` moves a replica of ``move`` back."""


class Setup(NamedTuple):
    """The settings of the brokers, and the way to them."""

    settings: dict[str, str]
    avoids_controller: bool = False  # admin requests go to another broker
    has_rivals_at_requests: bool = True  # or else only at store writes, where writers meet
    skipped: tuple[str, ...] = ()  # procedures whose steps other procedures or setups cover


SETUPS = {
    "default": Setup({}, avoids_controller=True),
    "protocol-2.3": Setup(
        {"inter.broker.protocol.version": "2.3"},
        has_rivals_at_requests=False,
        skipped=(
            *("user", "grant", "revoke", "disk"),
            *("grow", "shrink", "create-slowly", "shutdown-coordinator"),
            "late-request",  # no topic can be recreated while one of its brokers is away
        ),
    ),
}
