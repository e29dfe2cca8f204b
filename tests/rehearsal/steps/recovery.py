"""Procedures that back up, restore and repair."""

import functools
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.rehearsal.cluster import Cluster, wipe
from tests.rehearsal.feature import Feature
from tests.rehearsal.probe import TOPIC
from tests.rehearsal.site import Site, eventually
from tests.rehearsal.step import by_hand, lacks, replicated, standalone, step

# A recovery switches these off.
_DELETING_CONFIGS = (
    "retention.ms",
    "retention.bytes",
    "min.compaction.lag.ms",
    "max.compaction.lag.ms",
    "unclean.leader.election.enable",
)


def _back_up(site: Site) -> None:
    source = f"--from {site.bootstrap} --from-config {site.admin_file()}"
    site.lengthy(f"copy {source} --to {site.directory}/backup --allow-unencrypted --fail-on-loss")


def _restore(site: Site, options: str = "") -> None:
    target = f"--to {site.bootstrap} --to-config {site.admin_file()}"
    site.lengthy(f"copy --from {site.directory}/backup {target} --exact {options}")


@step("copy.md#restore")
def restore_topics(site, load):
    """Run the nightly job, delete all topics, and restore them."""
    _back_up(site)
    with load.stopped():
        _back_up(site)
        site.local(f"backup prune {site.directory}/backup --keep-last 1")
        site.local(f"backup check {site.directory}/backup --max-age 26h")
        for name in site.topics:
            site.kavka(f"topics delete {name}")

        def assert_deleted():
            left = {topic for broker in site.brokers for topic, _ in site.sizes(broker)}
            assert left.isdisjoint(site.topics), f"the brokers still have {left}"

        eventually(assert_deleted)
        _restore(site, " ".join(f"--topic {name}" for name in site.topics))


def _save_zookeeper_data(site: Cluster) -> Path:
    site.zookeeper.stop()
    saved = site.zookeeper.back_up()
    site.zookeeper.start()
    return saved


@step("copy.md#restore", by_hand)
def restore_cluster(site, load):
    """Restore a backup into a new, empty cluster."""
    _back_up(site)
    with load.stopped():
        _back_up(site)
        site.stop(*site.machines)
        for disk in site.log_dirs:
            wipe(disk)
        if site.zookeeper.process:
            site.zookeeper.restart_with(None)
        site.create_first_users()
        site.start(*site.machines)
        site.configure()
        _restore(site)
        if schemas := site.features.get("schemas"):
            take_over = ("PUT /mode?force=true", {"mode": "READWRITE"})
            eventually(lambda: schemas.call(site, site.registries[0], *take_over))
    shutil.rmtree(site.directory / "backup")  # it belongs to the old cluster


@step("copy.md#file-backups", by_hand)
def restore_files(site, load):
    site.stop(*site.machines)
    if site.zookeeper.process:
        site.zookeeper.restart_with(_save_zookeeper_data(site))
    keys = ""
    if encryption := site.features.get("encryption"):
        keys = f"--encryption-keys {encryption.key_file(site)}"
    for disk in site.log_dirs:
        with tempfile.NamedTemporaryFile(dir=site.directory) as archive:
            subprocess.run(["tar", "--sparse", "-cf", archive.name, "."], cwd=disk, check=True)
            wipe(disk)
            subprocess.run(["tar", "-xf", archive.name], cwd=disk, check=True)
        site.local(f"check {keys} {disk}")
    site.start(*site.machines)


def _recover(site: Cluster) -> list[str]:
    """Stop all brokers and rebuild ZooKeeper. Return the commands that undo its safeguards."""
    brokers = ",".join(str(each.id) for each in site.brokers)
    site.stop(*site.machines)
    commands = [
        f"cluster recover --brokers {brokers} {machine.options_of(broker_id)}"
        for machine in site.machines
        for broker_id in machine.broker_ids
    ]
    report = "".join(map(site.resumable, commands))
    if "remaining brokers" in report.splitlines()[-1]:  # the last kill came too late
        report += "".join(map(site.local, commands[:-1]))
    return _undo_commands(site, report)


def _undo_commands(site: Cluster, report: str) -> list[str]:
    undo_commands = re.findall(r"kavka (configs alter --(?:broker|entity-type brokers) .*)", report)
    encryption = site.features.get("encryption")
    if encryption and encryption.home == "topic":
        # kavka encrypt has also rewritten the topics that are not set to be encrypted.
        for name in re.findall(r"topic (\S+): .*\n(?:  .*\n)*?  It was encrypted", report):
            topic = site.topics.get(name)
            if topic is None or "encryption.enable" not in site.config_of(topic):
                undo_commands.append(
                    f"configs alter --topic {name} --delete-config encryption.enable"
                )
    return list(dict.fromkeys(undo_commands))


def _surviving(site: Cluster) -> list[Feature]:
    """Return the features that must outlast a recovery without being set again."""
    if standalone(site):
        return []
    return [each for each in site.features.values() if each.survives_recovery]


def _start_recovered(site: Cluster) -> None:
    """Start the brokers, and require that retention is off before the operator sets any config."""
    site.start(*site.machines)
    with site.probe(site.brokers[0].address) as probe:
        for name in site.topics:
            configs = probe.configs(TOPIC, name)
            assert configs["retention.ms"] == configs["retention.bytes"] == "-1", name


def _lift_safeguards(site: Cluster, undo_commands: list[str]) -> None:
    configs = {each.name: site.config_of(each) for each in site.topics.values()}
    if "schemas" in site.features:
        configs["_schemas"] = {}
    kept = {key for feature in _surviving(site) for key in feature.topic_rules}
    for name, config in configs.items():
        site.alter(f"--topic {name}", {key: config[key] for key in config if key not in kept})
        inherited = ",".join(each for each in _DELETING_CONFIGS if each not in config)
        site.kavka(f"configs alter --topic {name} --delete-config {inherited}")
    running = {str(each.id) for each in site.brokers}
    for line in undo_commands:
        if running.issuperset(re.findall(r"--broker (\d+)", line)):  # or else it is retired
            site.kavka(f"{line} --allow-loss")  # time_base may return to oversized segments


@step("cluster-recovery.md#recover-zookeepers-data", by_hand, replicated)
def recover_lost_zookeeper(site, load):
    # The manual keeps all clients away. Only those that depend on their group's configs need it.
    if "dead-letters" in site.features:
        load.stop_workers()
    site.zookeeper.restart_with(None)
    undo_commands = _recover(site)
    site.create_first_users()
    _start_recovered(site)
    site.configure(skipped=_surviving(site))
    site.grant()
    _lift_safeguards(site, undo_commands)


@step("cluster-recovery.md#recover-zookeepers-data", by_hand, replicated)
def recover_outdated_zookeeper(site, load):
    """Restore a ZooKeeper that has missed elections, a schema, and a new and a deleted topic."""
    saved = _save_zookeeper_data(site)
    machine = site.random.choice(site.machines)
    site.stop(machine)
    site.start(machine)
    for feature in site.features.values():
        feature.use(site)
    site.await_no_leftovers()  # the deleted topic would return with its logs
    site.zookeeper.restart_with(saved)
    undo_commands = _recover(site)
    _start_recovered(site)
    _lift_safeguards(site, undo_commands)


@step("operations.md#lost-metadata", by_hand, standalone)
def recover_lost_metadata(site, load):
    if "dead-letters" in site.features:  # as for a lost ZooKeeper
        load.stop_workers()
    (machine,) = site.machines
    site.stop(machine)
    for path in machine.disks[0].glob("metadata.db*"):
        path.unlink()
    report = site.resumable(f"cluster recover --standalone --config {machine.config}")
    site.create_first_users()
    _start_recovered(site)
    site.configure()
    site.grant()
    _lift_safeguards(site, _undo_commands(site, report))


@step("cluster-recovery.md#bring-a-broker-back", by_hand, replicated)
def restore_snapshot(site, load):
    """Put back one machine's disks as they were before its latest records."""
    machine = site.random.choice(site.machines)
    site.stop(machine)
    for disk in machine.disks:
        pack = ["tar", "--sparse", "--exclude=.kavka_boot", "-cf", f"{disk}.tar", "."]
        subprocess.run(pack, cwd=disk, check=True)
    site.start(machine)
    load.start()
    site.stop(machine)
    for disk in machine.disks:
        wipe(disk)
        subprocess.run(["tar", "-xf", f"{disk}.tar"], cwd=disk, check=True)
    site.start(machine)


@step(
    "cluster-recovery.md#a-broker-ran-against-the-wrong-zookeeper",
    by_hand,
    replicated,
    lacks("full-volumes", "full-budget"),  # it needs room for a second copy
)
def rejoin(site, load):
    """Let one machine register in a ZooKeeper whose changes the others never see."""
    machine, *others = site.random.sample(site.machines, len(site.machines))
    load.pause()
    load.stop()  # the manual restarts the clients, which would keep that ZooKeeper's epochs
    site.stop(machine)
    site.stop(*others)
    saved = _save_zookeeper_data(site)
    site.launch(machine)
    for broker in site.brokers:
        eventually(functools.partial(site.metadata, broker))
    site.stop(machine)
    site.zookeeper.restart_with(saved)
    site.launch(*others)
    for broker_id in machine.broker_ids:
        site.local(f"cluster rejoin {machine.options_of(broker_id)}")
    site.start(machine)


@step("operations.md#if-another-replica-has-the-records", replicated)
def repair_damage(site, load):
    first_segments = [
        path for disk in site.log_dirs for path in disk.rglob(f"archive-0/{0:020}.log")
    ]
    site.damaged_file = site.random.choice(sorted(first_segments))
    with site.damaged_file.open("r+b") as segment:
        segment.seek(10_000)
        segment.write(b"damage")
    # The command fails if it ends before the repair.
    eventually(lambda: site.kavka("scrub --start --wait"))
