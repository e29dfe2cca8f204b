"""The placement of a reassignment's new replicas in the log directories that were planned."""

from collections.abc import Callable, Collection, Mapping

from kavka.client.admin.log_dirs import TopicPartitionReplica, find_replicas, move_replicas
from kavka.client.connection import ClusterClient
from kavka.protocol.errors import ErrorCode, KafkaError


class Landing:
    """New replicas on their way to their log directories.

    A broker is told the directory before it creates a replica. A restart makes it forget, so a
    replica that appears elsewhere is moved while it is still small.
    """

    def __init__(
        self,
        cluster: ClusterClient,
        directories: Mapping[TopicPartitionReplica, str],
        warn: Callable[[str], None],
        required: Collection[TopicPartitionReplica] = (),
    ) -> None:
        """Create a landing. For a ``required`` replica, a failure is an error and no warning."""
        self.pending = dict(directories)
        self._cluster = cluster
        self._warn = warn
        self._required = required
        self._redirected: set[TopicPartitionReplica] = set()

    async def announce(self) -> None:
        """Tell the brokers the directories. Call it just before the moves start."""
        await self._request(list(self.pending))

    async def check(self) -> bool:
        """Move the replicas that have landed elsewhere, and return whether any is being moved."""
        if not self.pending:
            return False
        found = await find_replicas(self._cluster, (each.tp for each in self.pending))
        misplaced = set()
        for replica in self.pending.keys() & found.keys():
            if found[replica].current == self.pending[replica]:
                del self.pending[replica]
            elif found[replica].future is None:
                misplaced.add(replica)
        failure = KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "The move did not complete")
        self._give_up(dict.fromkeys(misplaced & self._redirected, failure))
        await self._request(misplaced - self._redirected)
        self._redirected |= misplaced
        return not self.pending.keys().isdisjoint(found)

    async def _request(self, replicas: Collection[TopicPartitionReplica]) -> None:
        results = await move_replicas(
            self._cluster, {each: self.pending[each] for each in replicas}
        )
        checked_later = ErrorCode.REPLICA_NOT_AVAILABLE, ErrorCode.BROKER_NOT_AVAILABLE
        self._give_up(
            {
                each: error
                for each, error in results.items()
                if error and error.code not in checked_later
            }
        )

    def _give_up(self, errors: Mapping[TopicPartitionReplica, KafkaError]) -> None:
        reasons = {}
        for replica, error in sorted(errors.items()):
            if replica in self._required:
                raise KafkaError(error.code, f"Failed to alter dir for {replica}: {error}")
            reasons[replica.broker, self.pending.pop(replica)] = error
        for (broker, path), error in reasons.items():
            self._warn(
                f"Broker {broker} did not accept replicas in {path}, so another of its disks "
                f"can get fuller than predicted: {error}"
            )
