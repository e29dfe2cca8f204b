"""The receiving side of controller requests: LeaderAndIsr, UpdateMetadata and StopReplica.

Each class is a ``BrokerChannel`` that wraps the next one. A request passes through
``DeletionSyncChannel``, ``ConfigLoadingChannel`` and ``FencingChannel`` before it is applied.
Requests keep their order.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k04_leader_and_isr import LeaderAndIsrRequest, LeaderAndIsrResponse
from kavka.protocol.messages.k05_stop_replica import StopReplicaRequest, StopReplicaResponse
from kavka.protocol.messages.k06_update_metadata import (
    UpdateMetadataRequest,
    UpdateMetadataResponse,
)
from kavka.protocol.schema import ZERO_UUID
from kavka.replication.controller.channels import (
    BrokerChannel,
    ControlRequest,
    ControlResponse,
)
from kavka.replication.inbox.request_parts import is_large, send_in_parts
from kavka.runtime.loggers import get_logger
from kavka.runtime.supervision import start_essential

if TYPE_CHECKING:
    from kavka.replication.controller.override_store import OverrideStore
    from kavka.replication.metadata import MetadataCache
    from kavka.replication.pinned_counts import PinnedCounts
    from kavka.replication.replicas.replica_manager import ReplicaManager

log = get_logger("kavka.server")

OnResponse = Callable[[ControlResponse], None]

_NO_EPOCH: Final = -1
_SYNC_SECONDS: Final = 3.0


class ConfigLoadingChannel:
    """A channel that loads the data that a controller request needs before passing it on.

    For a topic that is new to this broker, the channel loads the config overrides. For an internal
    topic, it also loads the partition count that is used to map keys to partitions. A request with
    many partitions is passed on in several parts. Requests reach the wrapped channel in their
    original order.

    A request whose configs cannot be read fails, and the controller repeats it. With other configs,
    a log could delete records or store them in the clear.
    """

    def __init__(
        self,
        channel: BrokerChannel,
        override_store: "OverrideStore",
        counts: "PinnedCounts | None" = None,
        is_hosted: Callable[[str], bool] = lambda topic: False,
    ) -> None:
        self._is_hosted = is_hosted
        self._counts = counts
        self._channel = channel
        self._override_store = override_store
        self._queue: deque[tuple[ControlRequest, OnResponse]] = deque()
        self._task: asyncio.Task[None] | None = None

    def send(self, request: ControlRequest, on_response: OnResponse) -> None:
        """Send a request after all earlier ones. ``on_response`` is called on the event loop."""
        immediate = not isinstance(request, LeaderAndIsrRequest) and not is_large(request)
        if self._counts is not None and self._counts.missing(request):
            immediate = False
        if self._task is None and immediate:
            self._channel.send(request, on_response)
            return
        self._queue.append((request, on_response))
        if self._task is None:
            self._task = start_essential(self._work())

    def close(self) -> None:
        """Drop queued requests and close the wrapped channel."""
        self._queue.clear()
        if self._task is not None:
            self._task.cancel()
            self._task = None
        self._channel.close()

    async def settled(self) -> None:
        """Wait until all queued requests have been handed to the wrapped channel."""
        if self._task is not None:
            await asyncio.wait((self._task,))

    async def _work(self) -> None:
        while self._queue:
            request, _ = self._queue[0]
            try:
                await self._load(request)
            except Exception:  # a failure must not block all later requests
                log.exception("Failed to prepare a controller request")
                _, on_response = self._queue.popleft()
                on_response(error_response(request, ErrorCode.UNKNOWN_SERVER_ERROR))
                continue
            request, on_response = self._queue.popleft()
            if is_large(request):
                await send_in_parts(self._channel, request, on_response)
            else:
                self._channel.send(request, on_response)
        self._task = None

    async def _load(self, request: ControlRequest) -> None:
        if isinstance(request, LeaderAndIsrRequest):
            # A topic without an id is new unless this broker already has a replica of it.
            topic_ids = {
                topic.topic_name: topic.topic_id
                for topic in request.topic_states
                if topic.topic_id != ZERO_UUID or not self._is_hosted(topic.topic_name)
            }
            await self._override_store.load_topics(topic_ids)
        if self._counts is not None:
            await self._counts.load(request)


class DeletionSyncChannel:
    """A channel that delays the response to a replica deletion until the deletion is durable.

    The controller forgets a deleted topic as soon as the broker has responded. If a power loss then
    brought the old logs back, a new topic with the same name would inherit those logs.
    ``sync(callback)`` syncs the log directories to disk, and then calls ``callback``.

    A controller on another broker sends nothing more until it has the response. With
    ``has_deadline``, a sync that takes too long therefore fails the request, which the controller
    repeats later.
    """

    def __init__(
        self,
        channel: BrokerChannel,
        sync: Callable[[Callable[[], None]], None],
        *,
        has_deadline: bool,
    ) -> None:
        self._channel = channel
        self._sync = sync
        self._has_deadline = has_deadline
        self._overdue = 0  # unfinished syncs that have missed their deadline

    def send(self, request: ControlRequest, on_response: OnResponse) -> None:
        """Send a request to the wrapped channel.

        If the request deletes replicas, ``on_response`` is called only after the deletion has been
        synced to disk, or at the deadline. Later requests do not wait for that sync.
        """
        if isinstance(request, StopReplicaRequest) and any(
            state.delete_partition
            for topic in request.topic_states
            for state in topic.partition_states
        ):
            self._channel.send(request, partial(self._respond_when_synced, on_response))
        else:
            self._channel.send(request, on_response)

    def _respond_when_synced(self, on_response: OnResponse, response: ControlResponse) -> None:
        if not self._has_deadline:
            self._sync(partial(on_response, response))
            return
        is_overdue = False

        def give_up() -> None:
            nonlocal is_overdue
            is_overdue = True
            self._overdue += 1
            log.warning("Timed out syncing a replica deletion, which the controller will retry")
            assert isinstance(response, StopReplicaResponse)
            for each in response.partition_errors:
                each.error_code = each.error_code or ErrorCode.KAFKA_STORAGE_ERROR
            on_response(response)

        def synced() -> None:
            if is_overdue:
                self._overdue -= 1
            else:
                timer.cancel()
                on_response(response)

        seconds = 0 if self._overdue else _SYNC_SECONDS  # it would queue behind the overdue sync
        timer = asyncio.get_running_loop().call_later(seconds, give_up)
        self._sync(synced)

    async def settled(self) -> None:
        """Wait until the wrapped channel has processed the requests sent so far."""
        await self._channel.settled()

    def close(self) -> None:
        """Close the wrapped channel."""
        self._channel.close()


class LoopbackChannel:
    """The channel through which the active controller sends requests to its own broker.

    The requests go to ``inbox``, the same channel that receives requests from controllers on other
    brokers.
    """

    def __init__(self, inbox: BrokerChannel) -> None:
        self._inbox = inbox
        self._closed = False

    def send(self, request: ControlRequest, on_response: OnResponse) -> None:
        """Send a request to this broker's inbox.

        If a newer controller takes over before the request is applied, the request is rejected for
        its stale controller epoch.
        """

        def respond(response: ControlResponse) -> None:
            if not self._closed:
                on_response(response)

        self._inbox.send(request, respond)

    async def settled(self) -> None:
        """Wait until this broker's inbox has processed the requests sent so far."""
        await self._inbox.settled()

    def close(self) -> None:
        """Ignore further responses. The inbox stays open."""
        self._closed = True


class FencingChannel:
    """A channel that rejects requests with a stale controller epoch or broker epoch (KIP-380).

    Accepted requests go to the wrapped channel, which applies them synchronously. Old request
    versions carry no topic ids, so this channel fills in the ids that this broker knows.
    """

    def __init__(
        self, channel: BrokerChannel, replicas: "ReplicaManager", metadata: "MetadataCache"
    ) -> None:
        self.got_leader_and_isr = False  # the first LeaderAndIsr lists all replicas of this broker
        self._broker_epoch = _NO_EPOCH
        self._metadata_epoch = _NO_EPOCH  # the broker epoch of the latest UpdateMetadata
        self._held: list[tuple[ControlRequest, OnResponse]] | None = None
        self._channel = channel
        self._replicas = replicas
        self._metadata = metadata

    @property
    def broker_epoch(self) -> int:
        """The broker epoch: the zxid that created this broker's registration.

        Setting this property also processes the controller requests that were queued since ``hold``
        was called.
        """
        return self._broker_epoch

    @broker_epoch.setter
    def broker_epoch(self, epoch: int) -> None:
        self._broker_epoch = epoch
        held, self._held = self._held, None
        for request, on_response in held or ():
            self.send(request, on_response)

    @property
    def awaits_metadata(self) -> bool:
        """Whether the controller has sent no metadata since this broker last registered."""
        return self._metadata_epoch < self._broker_epoch

    def hold(self) -> None:
        """Queue incoming controller requests until the broker has registered.

        A request that arrives before the registration may be meant for the previous process with
        this broker id. Such a request may assume that the broker still has records that were lost
        when the previous process ended.
        """
        self._held = []

    def send(self, request: ControlRequest, on_response: OnResponse) -> None:
        """Apply a request, or reject it if its controller epoch or broker epoch is stale."""
        if self._held is not None:
            self._held.append((request, on_response))
            return
        code = self._fencing_error(request)
        if code is not ErrorCode.NONE:
            log.warning(
                "Rejected a controller request request=%s controller=%d epoch=%d error=%s",
                type(request).__name__,
                request.controller_id,
                request.controller_epoch,
                code.name,
            )
            on_response(error_response(request, code))
            return
        self._replicas.controller_epoch = request.controller_epoch
        self.got_leader_and_isr |= isinstance(request, LeaderAndIsrRequest)
        if isinstance(request, UpdateMetadataRequest):  # old versions carry no broker epoch
            self._metadata_epoch = max(request.broker_epoch, self._broker_epoch)
        if not isinstance(request, StopReplicaRequest):
            for topic in request.topic_states:
                if topic.topic_id == ZERO_UUID:
                    topic.topic_id = self._metadata.topic_id(topic.topic_name) or ZERO_UUID
        responses: list[ControlResponse] = []
        try:
            self._channel.send(request, responses.append)
        except Exception:  # the controller must learn of a bug, and later requests must get through
            log.exception("Failed to apply a controller request request=%s", type(request).__name__)
            responses.append(error_response(request, ErrorCode.UNKNOWN_SERVER_ERROR))
        on_response(responses[0])

    def _fencing_error(self, request: ControlRequest) -> ErrorCode:
        # A newer broker epoch is valid: the controller may see a registration before the broker
        # learns that it succeeded.
        if _NO_EPOCH != request.broker_epoch < self._broker_epoch:
            return ErrorCode.STALE_BROKER_EPOCH
        if request.controller_epoch < self._replicas.controller_epoch:
            return ErrorCode.STALE_CONTROLLER_EPOCH
        return ErrorCode.NONE

    async def settled(self) -> None:
        """Wait until the wrapped channel has processed the requests sent so far."""
        await self._channel.settled()

    def close(self) -> None:
        """Close the wrapped channel."""
        self._channel.close()


def error_response(request: ControlRequest, code: ErrorCode) -> ControlResponse:
    """Return the response that rejects a whole request with ``code``."""
    match request:
        case LeaderAndIsrRequest():
            return LeaderAndIsrResponse(error_code=code)
        case UpdateMetadataRequest():
            return UpdateMetadataResponse(error_code=code)
        case StopReplicaRequest():
            return StopReplicaResponse(error_code=code)
