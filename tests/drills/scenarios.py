"""The failures in docs/reference/failures.md, and those of the links between the servers.

A scenario injects its fault, checks what must hold while the fault lasts, and removes it. It does
only what the manual tells an operator to do. :meth:`Drill.finish` then checks the recovery.
"""

import shutil
import signal
import subprocess
import time
import uuid
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from kavka.storage.directories.meta import BOOT
from tests.drills import with_bugs
from tests.drills.drill import Drill, Setup, running_drill
from tests.drills.load import TOPICS
from tests.drills.network import Action
from tests.drills.servers import KAVKA, PER_MACHINE, Broker
from tests.support.broker_process import wait_for
from tests.support.volumes import remount, shut_down

UNDER_REPLICATED = "Under-replicated"
UNAVAILABLE = ("Offline partitions", "Under min ISR", "Producers blocked")


class Scenario(NamedTuple):
    """One failure, and the cluster that it needs."""

    inject: Callable[[Drill], None]
    setup: Setup = Setup()


def run(scenario: Scenario, directory: Path) -> dict[str, float | None]:
    """Run a scenario on a new cluster, and return the measurements."""
    with running_drill(directory, scenario.setup) as drill:
        scenario.inject(drill)
        return drill.finish()


def _await_takeover(drill: Drill, *other_problems: str) -> None:
    """Wait until the others serve in place of a victim that is gone, and say that it is."""
    drill.await_failover()
    drill.await_service()
    down = "Brokers" if drill.victim.ids[1:] else f"Brokers: Broker {drill.victim.id} is down"
    drill.await_doctor([down, UNDER_REPLICATED, *other_problems], through=drill.others)


# -- processes and hosts --------------------------------------------------------------------------


def kill(drill: Drill) -> None:
    drill.begin()
    drill.victim.kill()
    _await_takeover(drill)
    drill.victim.launch()


def failed_task(drill: Drill) -> None:
    """Fail a task that the victim cannot restart. It must exit and name the cause."""
    victim = drill.victim
    victim.stop()
    victim.program = with_bugs.install(victim.directory)
    victim.launch()
    drill.await_health()
    drill.elect_preferred_leaders()
    drill.begin()
    victim.send_signal(signal.SIGUSR2)
    wait_for("the broker to exit", lambda: not victim.is_running)
    assert "Shutting down:" in victim.log()
    _await_takeover(drill)
    victim.kill()
    victim.launch()


def hang(drill: Drill) -> None:
    drill.begin()
    drill.victim.pause()
    _await_takeover(drill)
    drill.victim.resume()


def short_freeze(drill: Drill) -> None:
    drill.begin()
    drill.victim.pause()
    drill.hold(2)
    drill.victim.resume()
    drill.hold(15)
    drill.await_health()
    assert not drill.evictions()


def silent_host(drill: Drill, zookeeper: str = "") -> None:
    """Disconnect the victim's host, which may also run ZooKeeper's leader or a follower."""
    servers = [drill.victim]
    if zookeeper and not drill.setup.kafka:
        servers.append(drill.zookeeper(zookeeper))
    drill.begin()
    for each in servers:
        drill.network.silence(each.host)
    _await_takeover(drill, *(f"ZooKeeper: down: {each.address}" for each in servers[1:]))
    drill.network.repair()


def below_min_isr(drill: Drill) -> None:
    """Kill two brokers. The third leads every partition, but must acknowledge nothing."""
    last, second = drill.others
    drill.begin()
    drill.victim.kill()
    drill.await_failover()
    second.kill()
    moment = time.monotonic_ns()
    problems = ["Brokers", UNDER_REPLICATED, "Under min ISR", "Producers blocked"]
    drill.await_doctor(problems, through=[last])
    drill.hold(10)
    assert not any(each.acknowledged_since(moment) for each in drill.clients)
    second.launch()
    _await_takeover(drill)
    drill.victim.launch()


def no_complete_replica(drill: Drill) -> None:
    """Leave only a broker that lacks acknowledged records. It must not lead."""
    drill.begin()
    drill.victim.kill()
    drill.await_failover()
    drill.await_service()
    for each in drill.others:
        each.kill()
    moment = time.monotonic_ns()
    drill.victim.launch()
    drill.await_doctor(["Brokers", UNDER_REPLICATED, *UNAVAILABLE], through=[drill.victim])
    assert not any(each.acknowledged_since(moment) for each in drill.clients)
    for each in drill.others:
        each.launch()


def rolling_restart(drill: Drill) -> None:
    """Restart each broker with this checkout's code, as the manual describes an upgrade."""
    drill.begin()
    for broker in drill.brokers:
        broker.stop()
        broker.program = KAVKA
        broker.launch()
        drill.await_health()
        # The mixed cluster must outlast every timeout after which it could suspect a broker.
        time.sleep(20)
    assert not drill.evictions()
    assert not any("Evicted" in each.log() for each in drill.brokers)


def restart_machines(drill: Drill) -> None:
    """Restart each machine as soon as the probe of the one before allows it."""
    drill.begin()
    for machine in drill.brokers:
        machine.stop()
        machine.launch()
        wait_for("the probe", lambda each=machine: time.sleep(0.5) or each.is_in_sync(), 45)
        drill.note(f"machine {machine.id} is in sync")
    drill.check_spread()
    assert not drill.evictions()
    assert not any("Evicted" in each.log() for each in drill.brokers)


def grow_machines(drill: Drill) -> None:
    """Upgrade three brokers to this checkout, and grow them to nine, as the manual describes."""
    drill.begin()
    for settings in ({}, {PER_MACHINE: "3"}):
        for machine in drill.brokers:
            machine.stop()
            machine.program = KAVKA
            machine.settings |= settings
            machine.launch()
            wait_for("the probe", lambda each=machine: time.sleep(0.5) or each.is_in_sync(), 45)
    spread = (KAVKA, "cluster", "spread", "--throttle", "50000000")
    subprocess.run([*spread, "--bootstrap-server", drill.bootstrap], check=True)
    drill.check_spread()


# -- disks ----------------------------------------------------------------------------------------


def _volume(broker: Broker) -> Path:
    return broker.log_dirs[0].parent


def power_loss(drill: Drill) -> None:
    """Silence the host, discard what its disk has not written, and boot it again."""
    victim = drill.victim
    drill.begin()
    drill.network.silence(victim.host)
    shut_down(_volume(victim), flush=False)
    victim.kill()
    _await_takeover(drill)
    remount(_volume(victim))
    # The kernel keeps its boot id, so the stored one has to change.
    (victim.log_dirs[0] / BOOT).write_text(str(uuid.uuid4()))
    drill.network.repair()
    victim.launch()


def failed_disk(drill: Drill) -> None:
    """Fail the victim's only disk, and mount it again without its unwritten data."""
    victim = drill.victim
    drill.begin()
    shut_down(_volume(victim), flush=False)
    _await_takeover(drill)
    wait_for("the broker to exit", lambda: not victim.is_running)
    victim.kill()
    remount(_volume(victim))
    victim.launch()


def failed_log_dir(drill: Drill) -> None:
    """Fail one of the victim's two disks."""
    victim = drill.victim
    drill.begin()
    shut_down(_volume(victim), flush=False)
    drill.await_doctor([f"Failed log directories: broker {victim.id}", UNDER_REPLICATED])
    drill.await_service()
    victim.stop()
    remount(_volume(victim))
    victim.launch()


def replaced_disk(drill: Drill, pattern: str = "*") -> None:
    """Restart the victim at once, without the entries of its log directory that match."""
    drill.begin()
    drill.victim.kill()
    (log_dir,) = drill.victim.log_dirs
    shutil.rmtree(log_dir if pattern == "*" else log_dir / pattern)
    drill.victim.launch()


def unopenable_replica(drill: Drill) -> None:
    """Restart the victim at once, with a bug that keeps it from opening one topic's replicas."""
    victim = drill.victim
    trigger = victim.directory / with_bugs.UNOPENABLE
    trigger.write_text(TOPICS[0])
    victim.program = with_bugs.install(victim.directory)
    drill.begin()
    victim.kill()
    victim.launch()
    drill.await_service()
    drill.await_doctor([f"{UNDER_REPLICATED}: {TOPICS[0]}-0"])
    trigger.unlink()


def restored_snapshot(drill: Drill) -> None:
    """Restart the victim at once, with a copy of its disk from before its last start."""
    victim = drill.victim
    (log_dir,) = victim.log_dirs
    drill.create_topic("recreated")
    victim.stop()
    snapshot = shutil.copytree(log_dir, log_dir.with_name("snapshot"))
    victim.launch()
    drill.await_health()
    drill.delete_topic("recreated")
    drill.create_topic("recreated")
    drill.elect_preferred_leaders()
    drill.begin()
    victim.kill()
    shutil.rmtree(log_dir)
    snapshot.rename(log_dir)
    victim.launch()


# -- ZooKeeper ------------------------------------------------------------------------------------


def zookeeper_down(drill: Drill, *, silent: bool) -> None:
    """Take all of ZooKeeper away for longer than a session. The leaders must keep serving."""
    drill.begin()
    for each in drill.zookeepers:
        if silent:
            drill.network.silence(each.host)
        else:
            each.kill()
    drill.hold(30)
    drill.await_service()
    drill.await_doctor(["ZooKeeper: brokers 1, 2, 3"])
    drill.network.repair()
    for each in drill.zookeepers:
        if not each.is_running:
            each.launch()


def lost_zookeeper_data(drill: Drill, *, has_backup: bool) -> None:
    """Wipe ZooKeeper or restore an old backup. The leaders must serve until the recovery."""
    backups = drill.directory / "backups"
    if has_backup:
        for each in drill.zookeepers:
            shutil.copytree(each.data, backups / each.address)
        drill.victim.stop()  # so that the backup has outdated leaders and epochs
        drill.victim.launch()
        drill.await_health()
        drill.elect_preferred_leaders()
    drill.begin()
    for each in drill.zookeepers:
        each.kill()
    for each in drill.zookeepers:
        shutil.rmtree(each.data)
        if has_backup:
            shutil.copytree(backups / each.address, each.data)
        each.launch()
    cause = "ZooKeeper is older than the logs" if has_backup else "ZooKeeper holds no cluster"
    wait_for("all brokers to name the cause", lambda: all(cause in b.log() for b in drill.brokers))
    drill.await_service()
    drill.await_doctor(["ZooKeeper: brokers 1, 2, 3"])
    for each in drill.brokers:
        each.send_signal(signal.SIGTERM)
    for each in drill.brokers:
        each.stop()
    for each in drill.brokers:
        each.recover()
    for each in drill.brokers:
        each.launch()


def silent_zookeeper(drill: Drill, mode: str) -> None:
    """Silence one ZooKeeper server. No broker may lose its session or its leaderships."""
    server = drill.zookeeper(mode)
    drill.begin()
    drill.network.silence(server.host)
    drill.hold(40)
    drill.await_service()
    drill.await_doctor([f"ZooKeeper: down: {server.address}"])
    assert not drill.leader_changes()
    drill.network.repair()


# -- links ----------------------------------------------------------------------------------------


def cut_from_zookeeper(drill: Drill, action: Action | None) -> None:
    """Block the victim's connections to ZooKeeper. Without an action, lose only the responses."""
    victim, ensemble = [drill.victim.host], drill.hosts(drill.zookeepers)
    drill.begin()
    if action is None:
        drill.network.lose_packets(ensemble, victim)
    else:
        drill.network.block(victim, ensemble, action)
    drill.await_failover()
    drill.await_service()
    # The victim is no longer registered, so only a doctor that starts there can reach it.
    down = f"Brokers: Broker {drill.victim.id} is down"
    drill.await_doctor([down, UNDER_REPLICATED], through=drill.others)
    lost = f"ZooKeeper: broker {drill.victim.id}"
    drill.await_doctor([lost, UNDER_REPLICATED], through=[drill.victim])
    drill.network.repair()


def cut_from_peers(drill: Drill, action: Action | None, direction: str) -> None:
    """Cut the victim off from both other brokers. They must take over, and keep what they took."""
    _break_links(drill, drill.others, action, direction)
    drill.await_failover()
    drill.await_service()
    drill.await_doctor([UNDER_REPLICATED])
    drill.hold(30)
    assert (drill.leader_changes(), drill.evictions()) == (1, 0)
    drill.network.repair()


def cut_from_one_peer(drill: Drill, action: Action, direction: str) -> None:
    """Break one link, which has the controller at one end. No leader may move."""
    _break_links(drill, drill.others[:1], action, direction)
    # A transaction needs the links from its coordinator to the leaders of all its partitions.
    drill.await_service(transactions=False)
    drill.await_doctor([UNDER_REPLICATED])
    assert (drill.leader_changes(), drill.evictions()) == (0, 0)
    drill.network.repair()


def _break_links(drill: Drill, peers: list[Broker], action: Action | None, direction: str) -> None:
    """Block the connections ``in`` to the victim, ``out`` of it, or ``both``.

    Without an action, lose all packets in that direction. Clients and ZooKeeper are not affected.
    """
    victim, others = [drill.victim.host], drill.hosts(peers)
    links = {"in": [(others, victim)], "out": [(victim, others)]}
    links["both"] = links["in"] + links["out"]
    drill.begin()
    for sources, targets in links[direction]:
        if action is None:
            drill.network.lose_packets(sources, targets)
        else:
            drill.network.block(sources, targets, action)


def _scenarios() -> dict[str, Scenario]:
    either_victim: dict[str, Callable[[Drill], None]] = {
        "kill": kill,
        "hang": hang,
        "silent-host": silent_host,
        "silent-host-with-zookeeper-follower": partial(silent_host, zookeeper="follower"),
        "silent-host-with-zookeeper-leader": partial(silent_host, zookeeper="leader"),
        "zookeeper-link-loses-responses": partial(cut_from_zookeeper, action=None),
        "peers-lose-packets-in": partial(cut_from_peers, action=None, direction="in"),
    }
    for action in ("drop", "reject"):
        either_victim[f"zookeeper-link-{action}"] = partial(cut_from_zookeeper, action=action)
        for direction in ("in", "out", "both"):
            cut = partial(cut_from_peers, action=action, direction=direction)
            either_victim[f"peers-{action}-{direction}"] = cut
    for action, direction in (("drop", "both"), ("drop", "in"), ("reject", "out")):
        cut = partial(cut_from_one_peer, action=action, direction=direction)
        either_victim[f"one-peer-{action}-{direction}"] = cut
    scenarios = {}
    for name, inject in either_victim.items():
        scenarios[name] = Scenario(inject)
        scenarios[f"controller-{name}"] = Scenario(inject, Setup(of_controller=True))
    for name in ("kill", "silent-host", "peers-drop-both"):
        for variant in (name, f"controller-{name}"):
            inject, setup = scenarios[variant]
            scenarios[f"machine-{variant}"] = Scenario(inject, setup._replace(per_machine=3))
    return scenarios | {
        "machine-rolling-restart": Scenario(restart_machines, Setup(per_machine=3)),
        "machine-growth": Scenario(grow_machines),
        "short-freeze": Scenario(short_freeze),
        "failed-task": Scenario(failed_task, Setup(logs_exception=True)),
        "below-min-isr": Scenario(below_min_isr),
        "no-complete-replica": Scenario(no_complete_replica),
        "rolling-restart": Scenario(rolling_restart),
        "power-loss": Scenario(power_loss, Setup(volumes=1)),
        "failed-disk": Scenario(failed_disk, Setup(volumes=1)),
        "failed-log-dir": Scenario(failed_log_dir, Setup(volumes=2)),
        "replaced-disk": Scenario(replaced_disk),
        "removed-partition": Scenario(partial(replaced_disk, pattern=f"{TOPICS[0]}-2")),
        "unopenable-replica": Scenario(unopenable_replica, Setup(logs_exception=True)),
        "restored-snapshot": Scenario(restored_snapshot),
        "zookeeper-killed": Scenario(partial(zookeeper_down, silent=False)),
        "zookeeper-silent": Scenario(partial(zookeeper_down, silent=True)),
        "zookeeper-wiped": Scenario(partial(lost_zookeeper_data, has_backup=False)),
        "zookeeper-restored": Scenario(partial(lost_zookeeper_data, has_backup=True)),
        "zookeeper-leader-silent": Scenario(partial(silent_zookeeper, mode="leader")),
        "zookeeper-follower-silent": Scenario(partial(silent_zookeeper, mode="follower")),
    }


SCENARIOS = _scenarios()
