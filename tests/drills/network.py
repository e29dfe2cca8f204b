"""A private network of namespaces, with a firewall in front of each host. Needs root.

The bridge is in a namespace of its own, the *hub*, where the clients run too. A network with zones
has a further bridge for each, and links between all bridges (``links.py``). No namespace has a
route to any other network.
"""

import itertools
import os
import shutil
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Literal, NamedTuple

from tests.drills.links import TUN, Link, open_tap, switching

Action = Literal["drop", "reject"]

SUBNET = "10.77.0"
CLIENTS = f"{SUBNET}.254"
ZONES = (1, 2, 3)
_NAMESPACES = Path("/run/netns")
_VERDICTS = {"drop": "drop", "reject": "reject with tcp reset"}
_TABLE = """
table ip drill {
    chain input { type filter hook input priority 0; }
    chain output { type filter hook output priority 0; }
}
"""
_numbers = itertools.count(1)


def is_available(*, with_zones: bool = False) -> bool:
    """Return whether this process may create network namespaces and firewalls."""
    if with_zones and not os.access(TUN, os.W_OK):
        return False
    if not all(map(shutil.which, ("ip", "nft", "nsenter", "unshare", "setpriv"))):
        return False
    return subprocess.run(["unshare", "--net", "true"], capture_output=True).returncode == 0


class Zones(NamedTuple):
    """The links of a network with three zones. Hosts in the same zone have no delay."""

    between: Link = Link(ms=2)  # each two zones
    to_clients: Link = Link(ms=40)  # from each zone


class Host(NamedTuple):
    """One network namespace with one address."""

    namespace: str
    address: str

    def command(self, *words: str) -> list[str]:
        """Return the command line that runs ``words`` on this host."""
        # Unlike `ip netns exec`, nsenter keeps the mounts, so a broker sees its disk being removed.
        return ["nsenter", f"--net={_NAMESPACES / self.namespace}", *words]

    def entered(self) -> AbstractContextManager[None]:
        """Put the sockets, threads and processes that the block creates on this host."""
        return _entered(self.namespace)

    def firewall(self, commands: str) -> None:
        subprocess.run(self.command("nft", "-f", "-"), input=commands, text=True, check=True)


class Network:
    """The hosts of one subnet, and the faults of the links between them."""

    def __init__(self, cleanup: ExitStack, zones: Zones | None = None) -> None:
        self._cleanup = cleanup
        self._prefix = f"kavka-{os.getpid()}-{next(_numbers)}"
        self._hosts: list[Host] = []
        self.hub = self._bridge("hub")
        self.clients = Host(self.hub, CLIENTS)
        _configure(self.clients, "bridge0")
        if zones is None:
            self._bridges = dict.fromkeys(ZONES, self.hub)
        else:
            self._bridges = {zone: self._bridge(f"zone{zone}") for zone in ZONES}
            self._link_bridges(zones)

    def add_host(self, number: int, zone: int = 1) -> Host:
        """Create the host whose address ends in ``number``."""
        host = Host(self._namespace(str(number)), f"{SUBNET}.{number}")
        _ip(
            self._bridges[zone],
            f"link add port{number} type veth peer name eth0 netns {host.namespace}",
            f"link set port{number} master bridge0 up",
        )
        _configure(host, "eth0")
        host.firewall(_TABLE)
        self._hosts.append(host)
        return host

    def block(self, sources: Iterable[Host], targets: Iterable[Host], action: Action) -> None:
        """Block the connections, open or new, that ``sources`` make to ``targets``.

        Connections in the other direction still work.
        """
        # Servers listen below the range from which the kernel takes the ports of clients.
        self._filter(sources, targets, f"tcp dport < 32768 {_VERDICTS[action]}")

    def lose_packets(self, sources: Iterable[Host], targets: Iterable[Host]) -> None:
        """Drop every packet from ``sources`` to ``targets``. The opposite packets still arrive."""
        self._filter(sources, targets, "drop")

    def silence(self, host: Host) -> None:
        """Drop every packet to and from a host, including those of clients."""
        # The clients' packets are dropped on arrival, so that their kernel reports no error.
        host.firewall(
            "add rule ip drill input iifname eth0 drop\nadd rule ip drill output oifname eth0 drop"
        )

    def repair(self) -> None:
        """Remove all faults."""
        for host in self._hosts:
            host.firewall("flush table ip drill")

    def _filter(self, sources: Iterable[Host], targets: Iterable[Host], rule: str) -> None:
        addresses = ", ".join(each.address for each in sources)
        for target in targets:
            target.firewall(f"add rule ip drill input iifname eth0 ip saddr {{{addresses}}} {rule}")

    def _link_bridges(self, zones: Zones) -> None:
        clients = self._tap(self.hub)
        taps = [clients, *map(self._tap, self._bridges.values())]
        links = {
            ends: zones.to_clients if clients in ends else zones.between
            for ends in itertools.permutations(taps, 2)
        }
        self._cleanup.enter_context(switching(links))

    def _tap(self, namespace: str) -> int:
        with _entered(namespace):
            tap = open_tap("uplink")
        self._cleanup.callback(os.close, tap)
        _ip(namespace, "link set uplink master bridge0 txqueuelen 10000 up")
        return tap

    def _bridge(self, suffix: str) -> str:
        """Create a namespace with a bridge, and return the namespace's name."""
        name = self._namespace(suffix)
        _ip(name, "link add name bridge0 type bridge", "link set bridge0 up")
        return name

    def _namespace(self, suffix: str) -> str:
        name = f"{self._prefix}-{suffix}"
        subprocess.run(["ip", "netns", "add", name], check=True)
        self._cleanup.callback(subprocess.run, ["ip", "netns", "delete", name], check=True)
        _ip(name, "link set lo up")
        return name


def _configure(host: Host, device: str) -> None:
    _ip(
        host.namespace,
        f"address add {host.address}/24 dev {device}",
        f"link set {device} up",
        # Kernels differ in their default congestion control, which matters on a slow link.
        f"route replace {SUBNET}.0/24 dev {device} congctl cubic",
    )


def _ip(namespace: str, *commands: str) -> None:
    script = "\n".join(commands)
    subprocess.run(["ip", "-n", namespace, "-batch", "-"], input=script, text=True, check=True)


@contextmanager
def _entered(namespace: str) -> Iterator[None]:
    with Path("/proc/thread-self/ns/net").open("rb") as original:
        with (_NAMESPACES / namespace).open("rb") as target:
            os.setns(target, os.CLONE_NEWNET)
        try:
            yield
        finally:
            os.setns(original, os.CLONE_NEWNET)


@contextmanager
def private_network(zones: Zones | None = None) -> Iterator[Network]:
    """Create a network, and move the calling thread into its hub for the duration of the block.

    The threads and processes that it starts meanwhile are in the hub too.
    """
    with ExitStack() as cleanup:
        network = Network(cleanup, zones)
        with network.clients.entered():
            yield network
