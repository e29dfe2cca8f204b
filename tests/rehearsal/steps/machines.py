"""Procedures that restart, add and remove machines, brokers and disks."""

import re

from tests.rehearsal.cluster import Cluster, Machine, wipe
from tests.rehearsal.instance import BROKERS_MAX
from tests.rehearsal.site import eventually, logs_in
from tests.rehearsal.step import by_hand, has, is_outdated, replicated, standalone, step
from tests.rehearsal.steps.partitions import execute, move_all_to, replicate_all, spread


def one_broker_each(site) -> bool:
    return site.machines[0].broker_count == 1


@step("upgrade.md#upgrade", is_outdated)
def upgrade(site, load):
    site.upgrade()


@step("cluster-maintenance.md#rolling-restart", by_hand)
def restart(site, load):
    site.restart()


@step("operations.md#crashes", by_hand)
def crash(site, load):
    """Kill the controller's machine. At its start, it must assume a power loss."""
    controller = site.metadata().controller_id
    machine = next(each for each in site.machines if controller in each.broker_ids)
    site.has_only_copy_lost_power |= standalone(site)
    site.is_interruption_due = True
    site.stop(machine)
    for disk in machine.disks:
        for marker in disk.rglob(".kavka_boot"):
            marker.write_text("an earlier boot")
    site.start(machine)


def _join(site: Cluster, count: int) -> None:
    new = [site.add_machine(site.program, site.machines[0].broker_count) for _ in range(count)]
    site.start(*new)
    site.equip()
    site.welcome([broker for machine in new for broker in site.brokers_of(machine)])


@step("cluster.md#expand-a-standalone-broker", by_hand, standalone)
def expand(site, load):
    site.use_zookeeper()
    site.restart()
    _join(site, 2)
    replicate_all(site)


@step("cluster-maintenance.md#add-a-machine", by_hand, replicated)
def add_machine(site, load):
    _join(site, 1)
    spread(site)


@step("cluster-maintenance.md#retire-a-machine", by_hand, lambda site: len(site.machines) > 3)
def retire_machine(site, load):
    machine = site.random.choice(site.machines)
    move_all_to(site, [each.id for each in site.brokers if each.id not in machine.broker_ids])
    site.stop(machine)
    site.machines.remove(machine)
    site.await_in_sync()
    for broker_id in machine.broker_ids:
        site.kavka(f"cluster unregister --id {broker_id}")


@step("cluster-maintenance.md#replace-a-machine", by_hand, replicated)
def replace_machine(site, load):
    """Start a machine at another address, with the id of one that is gone."""
    old = site.random.choice(site.machines)
    site.stop(old)
    site.machines.remove(old)
    new = site.add_machine(site.program, old.broker_count, old.id)
    site.launch(new)
    if commands := eventually(lambda: _commands_against_old_addresses(new)):
        site.stop(new)
        for command in commands:
            site.local(f"{command} --config {new.config}")
        site.launch(new)
    site.await_in_sync()
    site.equip()


def _commands_against_old_addresses(machine: Machine) -> list[str]:
    """Return the commands that a machine's brokers have advised, once all have started."""
    log = machine.log.read_text()
    assert log.count("Broker registered") >= machine.broker_count, log[-1000:]
    return re.findall(r"kavka (overrides delete \S+ listeners .*)--config FILE", log)


@step("reference/failures.md#failures", by_hand, replicated)
def replace_disk(site, load):
    machine = site.random.choice(site.machines)
    site.stop(machine)
    wipe(site.random.choice(machine.disks))
    site.start(machine)
    if certificate := site.features.get("replaced-certificate"):  # the upload was on the old disk
        certificate.upload(site)


def _move_to_disk(site: Cluster, machine: Machine, disk_of) -> None:
    """Move each replica on a machine to the disk whose position is ``disk_of(partition)``."""
    plan = []
    for (topic, index), replicas in site.assignment().items():
        log_dirs = [
            str(machine.log_dirs_of(each)[disk_of(index)]) if each in machine.broker_ids else "any"
            for each in replicas
        ]
        plan.append(
            {"topic": topic, "partition": index, "replicas": replicas, "log_dirs": log_dirs}
        )
    execute(site, plan)


@step("tools.md#reassign-partitions", by_hand)
def add_disk(site, load):
    machine = site.random.choice(site.machines)
    site.stop(machine)
    site.add_disk(machine)
    site.start(machine)
    _move_to_disk(site, machine, lambda partition: partition % len(machine.disks))


@step("tools.md#reassign-partitions", by_hand, lambda site: len(site.log_dirs) > len(site.machines))
def retire_disk(site, load):
    machine = next(each for each in site.machines if len(each.disks) > 1)
    _move_to_disk(site, machine, lambda partition: 0)
    site.stop(machine)
    # Replication would replace a log that the move has left behind.
    left = [log for each in machine.broker_ids for log in logs_in(machine.log_dirs_of(each)[-1])]
    assert not left, f"the retired disk still has {left}"
    machine.disks.pop()
    site.start(machine)


@step("cores.md#grow-a-running-cluster", by_hand, replicated, one_broker_each)
def more_brokers(site, load):
    before = site.brokers
    for machine in site.rolling():
        machine.broker_count = 2
    further = [each for each in site.brokers if each not in before]
    for feature in site.features.values():
        if not feature.reaches_further_brokers:
            feature.welcome(site, further)
    spread(site)


@step("cores.md#run-fewer-brokers", by_hand, lambda site: not one_broker_each(site))
def fewer_brokers(site, load):
    move_all_to(site, [each.id for each in site.machines])
    for machine in site.rolling():
        machine.broker_count = 1


@step("instances.md#scale-up", has("instance"), standalone)
def expand_instance(site, load):
    site.extend(3)
    replicate_all(site)


@step("instances.md#scale-up", has("instance"), lambda site: 1 < len(site.brokers) < BROKERS_MAX)
def extend_instance(site, load):
    site.extend(len(site.brokers) + 1)
    move_all_to(site, [each.id for each in site.brokers])


@step("instances.md#restart-and-stop", has("instance"))
def restart_instance(site, load):
    site.instance("restart", "--rolling" if replicated(site) else "")
