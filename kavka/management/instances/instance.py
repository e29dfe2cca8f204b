"""Persistent state of an instance, stored as ``instance.json`` in the instance's directory.

The file is the only source of truth, and is always replaced atomically. Besides the instance's
state, the file records the progress of the pending operation, so that the operation can resume
after a crash.
"""

import re
from ipaddress import IPv4Address
from typing import Annotated, Final, Literal

import msgspec
from msgspec.structs import replace

from kavka.client.admin.sizing import Space, space_of
from kavka.config.profiles import INTERNAL_SASL_SSL, PORTS
from kavka.management.instances.states import Operation, State
from kavka.runtime.json_input import decode_json
from kavka.runtime.texts import StoredText, plain, restored, stored, tr

LOOPBACK: Final = "127.0.0.1"
ANY_HOST: Final = "0.0.0.0"
BROKERS_MAX: Final = 50
DESCRIPTION_LENGTH_MAX: Final = 1024
TAGS_MAX: Final = 20
HISTORY_MAX: Final = 20
ZONES_MAX: Final = 10
_NAME: Final = r"^[A-Za-z0-9][A-Za-z0-9_-]{0,63}$"

Name = Annotated[str, msgspec.Meta(pattern=_NAME)]
Text = Annotated[
    str, msgspec.Meta(max_length=DESCRIPTION_LENGTH_MAX, pattern=r"^[^\x00-\x09\x0b-\x1f\x7f]*$")
]
_LINE: Final = r"^[^\x00-\x1f\x7f]*$"
Time = Annotated[str, msgspec.Meta(pattern=r"^([01][0-9]|2[0-3]):[0-5][0-9]$")]
Tags = Annotated[
    dict[
        Annotated[str, msgspec.Meta(min_length=1, max_length=36, pattern=_LINE)],
        Annotated[str, msgspec.Meta(max_length=43, pattern=_LINE)],
    ],
    msgspec.Meta(max_length=TAGS_MAX),
]
Zones = Annotated[list[Name], msgspec.Meta(max_length=ZONES_MAX)]
Unit = Literal["GB", "MB"]
StorageSpec = Literal["high", "ultra"]
"""The disk class of an instance, which in Kavka is only a label.

It exists for compatibility with the hosted Kafka service whose REST API Kavka follows.
"""

BYTES: Final[dict[Unit, int]] = {"GB": 10**9, "MB": 10**6}


class Node(msgspec.Struct, frozen=True, omit_defaults=True):
    """Broker with its client, inter-broker and console ports."""

    id: int
    clients: int
    brokers: int
    console: int
    further: tuple[int, ...] = ()  # what brokers.per.machine adds to the id and the ports

    def of_all_brokers(self, number: int) -> list[int]:
        """Return this broker's id or port ``number``, and those of its further brokers."""
        return [number + offset for offset in (0, *self.further)]

    def managed_port(self, listener: str) -> int:
        """Return the port of a listener of the managed profile, which follows the client port."""
        return self.clients + PORTS[listener] - PORTS[INTERNAL_SASL_SSL]

    @property
    def name(self) -> str:
        """Base name of the broker's process, data directory and files."""
        return f"broker-{self.id}"


class Size(msgspec.Struct, frozen=True):
    """The properties of an instance that scaling can change.

    These are the flavour (a named size class), the amount of storage and the list of brokers.
    """

    flavour: str
    storage: int  # total for all brokers, in the instance's unit
    nodes: list[Node]

    @property
    def space(self) -> Space | None:
        """The storage, divided into reserved space and space for records.

        None if the instance has no storage limit and can fill its disks.
        """
        return space_of(self.storage, len(self.nodes)) if self.storage else None


class PendingOperation(msgspec.Struct, frozen=True, kw_only=True):
    """An operation on an instance, such as a restart, that is scheduled or in progress.

    An operation is a list of steps. If the operation is interrupted, it resumes at the step with
    the index ``step``.
    """

    operation: Operation
    person: str
    began_ms: int
    step: int = 0
    label: str = ""  # display name of the current step
    tries: int = 0  # earlier failed attempts
    size: Size | None = None  # size after scaling
    before: Size | None = None  # size before scaling
    listeners: dict[int, dict[str, str]] = {}  # external listener settings of new brokers
    addresses: list[str] = []  # at which other machines will reach the new brokers
    zookeeper: int | None = None  # ZooKeeper port, if a standalone broker becomes a cluster
    settings: dict[str, str] = {}  # broker settings to apply
    public: bool = False  # whether a new instance gets public access
    public_host: str | None = None  # the public address to set


class FinishedOperation(msgspec.Struct, frozen=True, kw_only=True):
    """Finished instance operation."""

    operation: Operation
    person: str
    began_ms: int
    ended_ms: int
    error: str | None = None


class Instance(msgspec.Struct, frozen=True, kw_only=True):
    """Stored instance. ``id`` is its directory name and never changes; ``name`` can change."""

    id: str
    name: str
    created_ms: int
    state: State
    profile: str
    flavour: str
    storage: int
    unit: Unit
    host: str
    nodes: list[Node]
    storage_spec: StorageSpec = "high"
    zones: Zones = []  # assigned to the brokers round-robin
    ports_given: bool = False  # chosen by the user; otherwise reallocated on a conflict
    zookeeper: int | None = None  # ZooKeeper port; None for a standalone broker
    user: str | None = None  # initial user; None if clients do not authenticate
    settings: dict[str, str] = {}  # initial broker settings; dynamic values may override them
    public_host: str | None = None  # last set; the brokers' dynamic settings are authoritative
    public_ports: list[int] = []  # reserved on all interfaces, also while the instance is stopped
    description: Text = ""
    tags: Tags = {}
    maintain_begin: Time = "02:00"
    maintain_end: Time = "06:00"
    extended: int = 0  # number of storage expansions
    cluster_id: str | None = None
    error: str | None = None  # reason for the current failure
    work: PendingOperation | None = None
    planned: PendingOperation | None = None  # scheduled for the next maintenance window
    failed: PendingOperation | None = None  # failed scaling that can be retried or undone
    past: list[FinishedOperation] = []  # newest first

    @property
    def size(self) -> Size:
        """The instance's current flavour (size class), amount of storage and list of brokers."""
        return Size(self.flavour, self.storage, self.nodes)

    @property
    def addresses(self) -> str:
        """Value of ``bootstrap.servers`` for clients."""
        return ",".join(f"{self.host_of(node)}:{node.clients}" for node in self.nodes)

    @property
    def new_addresses(self) -> list[str]:
        """The addresses that a pending scaling opens to other machines."""
        return [] if self.work is None else self.work.addresses

    @property
    def broker_ids(self) -> list[int]:
        """The ids of all brokers, including the further ones of each node."""
        return [each for node in self.nodes for each in node.of_all_brokers(node.id)]

    @property
    def is_managed(self) -> bool:
        """Whether the brokers have the managed service's listeners."""
        return self.profile == "managed"

    def host_of(self, node: Node) -> str:
        """Return the host at which clients reach a broker, which need not have been added yet.

        Brokers with the first one's ports have the addresses after its own. These are not stored,
        because earlier releases drop unknown fields when they rewrite the file.
        """
        first = self.nodes[0]
        has_own_host = node.id != first.id and node.clients == first.clients
        if self.is_managed and has_own_host:
            return str(IPv4Address(self.host) + node.id - first.id)
        return self.host

    def inter_broker_host(self, node: Node) -> str:
        """Return the host of a broker's inter-broker listener, which has no TLS."""
        return loopback_of(self.host_of(node)) if self.is_managed else LOOPBACK

    def zone_of(self, node: Node) -> str | None:
        """Return the availability zone of a broker, or None if the instance has no zones.

        This also works for a broker that has not been added to the instance yet.
        """
        return self.zones[(node.id - 1) % len(self.zones)] if self.zones else None

    @property
    def consoles(self) -> list[str]:
        """URL of each broker's console."""
        scheme = "http" if self.user is None else "https"
        return [f"{scheme}://127.0.0.1:{node.console}" for node in self.nodes]


def loopback_of(host: str) -> str:
    """Return ``host`` if it is a loopback address, and otherwise 127.0.0.1."""
    return host if re.fullmatch(r"127(\.\d+){3}", host) else LOOPBACK


_RULES: Final = {
    "name": tr(
        "A name must have at most 64 letters, digits, hyphens or underscores, and must start with "
        "a letter or digit"
    ),
    "description": tr(
        "A description must have at most %(limit)s characters", limit=DESCRIPTION_LENGTH_MAX
    ),
    "tags": tr(
        "At most %(limit)s tags are allowed, with keys of up to 36 characters and values of up to "
        "43 characters",
        limit=TAGS_MAX,
    ),
    "maintain_begin": tr("The maintenance window must start at a time such as 02:00"),
    "maintain_end": tr("The maintenance window must end at a time such as 06:00"),
    "host": tr("The host must be a host name or an IP address"),
    "public_address": tr("The public address must be a host name or IPv4 address, without a port"),
    "zones": tr(
        "At most %(limit)s zones are allowed, with names made of letters, digits, hyphens and "
        "underscores",
        limit=ZONES_MAX,
    ),
    "login.user": tr(
        "A username must have at most 64 letters, digits, dots, hyphens or underscores"
    ),
    "brokers": tr("The broker count must be between 1 and 50"),
    "storage": tr("The storage size must be an integer"),
}


def validation_message(error: msgspec.ValidationError) -> str:
    """Return a message for the user that explains a validation error."""
    return rule_of(error) or str(error).partition(" - at `$.")[0]


def rule_of(error: msgspec.ValidationError) -> str | None:
    """Return the rule of the instance's field that is invalid, if that field has one."""
    path = str(error).partition(" - at `$.")[2]
    return next((rule for field, rule in _RULES.items() if re.match(rf"{field}\b", path)), None)


class _Texts(msgspec.Struct):
    """The part of ``instance.json`` that allows stored messages to be translated later.

    ``texts`` holds the message ids and arguments of the error messages and progress labels.
    """

    texts: list[StoredText] = []


def encode_instance(instance: Instance) -> bytes:
    """Return the content of ``instance.json``."""
    label = instance.work and instance.work.label
    texts = stored(instance.error, label, *(each.error for each in instance.past))
    fields = {**msgspec.to_builtins(instance, enc_hook=plain), "texts": texts}
    return msgspec.json.format(msgspec.json.encode(fields)) + b"\n"


def decode_instance(data: bytes) -> Instance:
    """Parse the content of ``instance.json``. Raises msgspec.MsgspecError."""
    instance = decode_json(data, Instance)
    texts = decode_json(data, _Texts).texts
    work = instance.work
    return replace(
        instance,
        error=restored(instance.error, texts),
        work=work and replace(work, label=restored(work.label, texts)),
        past=[replace(each, error=restored(each.error, texts)) for each in instance.past],
    )
