"""Random operations on a broker with healthy disks, which is killed at any file operation.

The topic has one replica, so that no other broker can hide a loss. After each kill the broker must
start, serve every acknowledged record that no request or policy has released, and serve no record
that it has acknowledged as deleted.
"""

import random
from contextlib import suppress

from kavka.protocol.messages import k21_delete_records as k21
from kavka.protocol.messages import k34_alter_replica_log_dirs as k34
from kavka.protocol.messages import k44_incremental_alter_configs as k44
from kavka.protocol.messages.k00_produce import ProduceResponse
from kavka.protocol.records.batch import Record, build_batch, read_header
from kavka.protocol.topics import TopicPartition
from kavka.wire_client import BrokerUnavailable
from tests import encryption
from tests.simulator import admin
from tests.simulator.cluster import Cluster
from tests.support.logs import records
from tests.support.power_loss_fs import Killed
from tests.support.wire import produce_request

TP = TopicPartition("single", 0)
RETENTION_MS = 3_600_000  # longer than a run, so only backdated records expire
CONFIGS = {
    "segment.bytes": ("2000", "5000", "100000"),
    "index.interval.bytes": ("100", "4096"),
    "flush.messages": ("1", "1000000"),
    "file.delete.delay.ms": ("0", "60000"),
    "encryption.enable": ("true", "false"),
    "retention.ms": ("-1", str(RETENTION_MS)),
}


class Run:
    """One seeded sequence of operations, with a model of what the log must hold."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.cluster = cluster = Cluster(
            log_dirs="/a,/b",
            log_retention_ms="-1",
            log_retention_check_interval_ms="700",
            log_initial_task_delay_ms="0",
            log_cleaner_enable="true",
            log_cleaner_backoff_ms="300",
            log_cleaner_min_cleanable_ratio="0.01",
            log_cleaner_dedupe_buffer_size="2097152",
            log_encryption_key_location=encryption.ONE,
        )
        self.node = cluster.nodes[3 if cluster.controller() != 3 else 2]
        self.node.fs.on_kill = self.rng
        self.kills = 0
        self._keys = self.rng.choice((1, 3, 12))  # with few, compaction empties whole segments
        self._countdown, self._counted = 0, ""
        self._enter = self.node.fs._enter
        self.node.fs._enter = self._before_file_operation
        self._create()

    def _create(self):
        self.config = {"cleanup.policy": "delete", "retention.ms": "-1"}
        self.written = {}  # records by offset, including unacknowledged ones
        self.required = set()  # offsets
        self.start = self.end = 0  # as acknowledged
        self.cluster.wait(lambda: not admin.create(self.cluster, TP.topic, [self.node.broker_id]))
        self._await_leader()

    def play(self, length):
        # Some faults need a long stretch without a certain operation, or without a kill.
        weights = [weight * self.rng.choice((0.02, 1, 1)) for weight in OPERATIONS.values()]
        kill_rate = self.rng.choice((0.1, 0.5))
        if self.rng.random() < 0.5:
            self.change_policy()
        for _ in range(length):
            [operation] = self.rng.choices(list(OPERATIONS), weights)
            if not self._countdown and self.rng.random() < kill_rate:
                self._kill_soon()
            self.attempt(operation)
            if operation is not Run.produce and self.rng.random() < 0.2:
                self.attempt(Run.kill)  # before any periodic task has caught up with the change
        self.attempt(Run.kill)

    def attempt(self, operation):
        """Run an operation and verify the log. Return whether the broker survived."""
        kills = self.kills
        print(operation.__name__)  # shown after a failure
        with suppress(Killed):
            operation(self)
        while self.node.fs.dead or not self.node.is_up:
            with suppress(Killed):
                self._start()
        countdown, self._countdown = self._countdown, 0
        self._verify()
        self._countdown = countdown
        return kills == self.kills

    # -- kills --------------------------------------------------------------------------------

    def kill_at(self, number, kind=""):
        """Kill the broker at its ``number``-th file operation from now, or that of one kind."""
        self._countdown, self._counted = number, kind

    def _kill_soon(self):
        kind, most = self.rng.choice((("", 20), ("", 300), ("rename", 10), ("sync_dir", 6)))
        self.kill_at(self.rng.randint(1, most), kind)

    def _before_file_operation(self, kind, path):
        if self._countdown and self._counted in ("", kind):
            self._countdown -= 1
            if not self._countdown:
                print("  killed at", kind, path)
                self.node.fs.kill_at = self.node.fs.calls + 1
                self.node.process.loop.kill()
        return self._enter(kind, path)

    def _start(self):
        if self.node.is_up:
            self.kills += 1
            self.node.kill(power=False)
            self._countdown = 0
            if self.rng.random() < 0.3:  # a reboot after the kernel has written everything
                self.node.fs.sync_volume("/")
                self.node._boot()
            if self.rng.random() < 0.2:
                self._kill_soon()
        self.node.settings["log.dirs"] = self.rng.choice(("/a,/b", "/b,/a"))
        self.node.start()
        self._await_leader()

    def _await_leader(self):
        def leads():
            for note in self.cluster.world.trace[-3:]:
                assert "cannot start" not in note, note
            return self.node.is_ready and self.cluster.leads(self.node.broker_id, TP)

        self._wait(leads)

    def _wait(self, condition):
        self.cluster.wait(lambda: self.node.fs.dead or condition(), 60)
        if self.node.fs.dead:
            raise Killed

    def _call(self, *request):
        task = self.cluster.outside.start(self._send(*request))
        try:
            self._wait(task.done)
        except Killed:
            if task.cancel() or task.result() is None:
                raise
        return task.result()

    async def _send(self, *request):
        """Return the response, or None if the broker was killed before the request reached it."""
        try:
            return await self.cluster.request(self.node.broker_id, *request)
        except BrokerUnavailable:
            if not self.node.fs.dead:
                raise

    # -- the model ----------------------------------------------------------------------------

    def _release(self):
        """Stop requiring the records that the topic's policy may remove."""
        policy = self.config["cleanup.policy"]
        if "compact" in policy:
            latest = {each.key: offset for offset, each in self.written.items()}
            self.required &= set(latest.values())
        if "delete" in policy and self.config["retention.ms"] != "-1":
            oldest = self.node.clock.wall_ms() - RETENTION_MS
            self.required = {at for at in self.required if self.written[at].timestamp > oldest}

    def _verify(self):
        log = self.node.log(TP)
        end, start = log.log_end_offset, log.log_start_offset
        self.written = {offset: each for offset, each in self.written.items() if offset < end}
        found, offset = set(), start
        while batch := log.read(offset, 1, end).view():
            for each in records(batch):
                assert each.value == self.written[each.offset].value, "a wrong record"
                found.add(each.offset)
            offset = read_header(batch).last_offset + 1
        assert end >= self.end, "lost the end of the log"
        self._release()
        assert self.required <= {at for at in found if at >= start}, "lost records"
        assert start >= self.start, "deleted records returned"
        self.end = end

    # -- operations ---------------------------------------------------------------------------

    def produce(self):
        rng = self.rng
        timestamp = self.node.clock.wall_ms() - rng.choice((0, 0, 2 * RETENTION_MS))
        for _ in range(rng.choice((3, 10, 25))):
            key = b"%d" % rng.randrange(self._keys)
            batch = [
                Record(index, timestamp, key, rng.randbytes(300))
                for index in range(rng.randint(1, 4))
            ]
            self.written |= {self.end + each.offset: each for each in batch}
            request = produce_request(TP.topic, build_batch(batch, base_offset=0))
            result = self._call(request, ProduceResponse, 7).responses[0].partition_responses[0]
            assert (result.error_code, result.base_offset) == (0, self.end)
            self.required |= {self.end + each.offset for each in batch}
            self.end += len(batch)

    def delete_records(self, count=0):
        if self.config["cleanup.policy"] == "compact":
            return
        offset = min(self.end, self.start + (count or self.rng.choice((1, 5, 20, 1000))))
        self.required -= set(range(offset))
        partitions = [k21.DeleteRecordsPartition(offset=offset)]
        topic = k21.DeleteRecordsTopic(name=TP.topic, partitions=partitions)
        request = k21.DeleteRecordsRequest(topics=[topic], timeout_ms=0)
        response = self._call(request, k21.DeleteRecordsResponse, 1)
        assert not response.topics[0].partitions[0].error_code
        self.start = offset

    def start_move(self):
        path = "/a" if self.node.log(TP).directory.startswith("/b") else "/b"
        topics = [k34.AlterReplicaLogDirTopic(name=TP.topic, partitions=[0])]
        dirs = [k34.AlterReplicaLogDir(path=path, topics=topics)]
        self._call(k34.AlterReplicaLogDirsRequest(dirs=dirs), k34.AlterReplicaLogDirsResponse, 1)
        return path

    def move(self):
        path = self.start_move()
        self._wait(lambda: self.node.log(TP).directory.startswith(path))

    def change_policy(self):
        compacts = "compact" in self.config["cleanup.policy"]
        policy = "delete" if compacts else self.rng.choice(("compact", "compact,delete"))
        self.alter("cleanup.policy", policy)

    def change_config(self):
        name = self.rng.choice(list(CONFIGS))
        self.alter(name, self.rng.choice(CONFIGS[name]))

    def alter(self, name, value):
        configs = [k44.AlterableConfig(name=name, value=value)]
        topic = k44.AlterConfigsResource(resource_type=2, resource_name=TP.topic, configs=configs)
        request = k44.IncrementalAlterConfigsRequest(resources=[topic])
        cluster = self.cluster
        task = cluster.outside.start(
            cluster.request(cluster.controller(), request, k44.IncrementalAlterConfigsResponse, 0)
        )
        while not task.done():  # the controller survives, so the outcome is always known
            with suppress(Killed):
                cluster.wait(task.done)
        assert not task.result().responses[0].error_code
        self.config[name] = value
        self.idle()

    def idle(self):
        until = self.cluster.world.now + 1
        self._wait(lambda: self.cluster.world.now > until)

    def recreate(self):
        self._countdown = 0
        assert not admin.delete(self.cluster, TP.topic)
        self._create()

    def stop(self):
        self._wait(self.node.process.loop.start(self.node.process.stop()).done)

    def kill(self):
        self.node.fs.dead = True


OPERATIONS = {
    Run.produce: 10,
    Run.delete_records: 3,
    Run.start_move: 2,
    Run.move: 2,
    Run.change_policy: 8,
    Run.change_config: 3,
    Run.idle: 2,
    Run.recreate: 0.5,
    Run.stop: 1,
    Run.kill: 2,
}
"""The weight of each operation."""
