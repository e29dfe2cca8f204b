"""TCP proxies in front of brokers or ZooKeeper servers, for cutting or stalling connections."""

import asyncio
import contextlib
import threading
from collections.abc import Callable, Mapping
from functools import partial

from tests.support.broker_process import free_port


class Proxies:
    """One proxy per broker, all served by one thread. ``ports`` has their listening ports."""

    def __init__(self, targets: Mapping[int, int]) -> None:
        """Start the proxies. ``targets`` maps each broker id to the broker's port."""
        self.ports: dict[int, int] = {}
        self._targets = dict(targets)
        self._writers: dict[int, set[asyncio.StreamWriter]] = {each: set() for each in targets}
        self._closed: set[int] = set()
        self._is_flowing = asyncio.Event()
        self._is_flowing.set()
        self.on_data: Callable[[bytes], None] = lambda data: None
        """A function that the proxies' thread calls before it passes data on."""
        self.mute_after: bytes | None = None
        """Bytes that end the responses of any connection whose client sends them."""
        self._muted: set[asyncio.StreamWriter] = set()
        self._loop = asyncio.new_event_loop()
        self._ready = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()
        assert self._ready.wait(10)

    def cut(self, broker_id: int) -> None:
        """Abort all connections to a broker."""

        def abort() -> None:
            for writer in list(self._writers[broker_id]):
                writer.transport.abort()

        self._apply(abort)

    def block(self, broker_id: int) -> None:
        """Abort all connections to a broker and reject new ones."""
        self._closed.add(broker_id)
        self.cut(broker_id)

    def unblock(self, broker_id: int) -> None:
        """Accept connections to a broker again."""
        self._closed.discard(broker_id)

    def stall(self) -> None:
        """Hold back the data of all connections, in both directions."""
        self._apply(self._is_flowing.clear)

    def resume(self) -> None:
        """Pass the data on again."""
        self._apply(self._is_flowing.set)

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(10)

    def _apply(self, change: Callable[[], None]) -> None:
        """Make a change on the proxies' thread, and wait so that no later data overtakes it."""
        self._loop.call_soon_threadsafe(change)
        if threading.current_thread() is self._thread:  # in on_data, whose data still passes
            return
        is_applied = threading.Event()
        self._loop.call_soon_threadsafe(is_applied.set)
        assert is_applied.wait(60)

    def _run(self) -> None:
        asyncio.set_event_loop(self._loop)
        self._loop.run_until_complete(self._listen())
        self._ready.set()
        self._loop.run_forever()
        for task in asyncio.all_tasks(self._loop):
            task.cancel()
        self._loop.run_until_complete(asyncio.sleep(0))
        self._loop.close()

    async def _listen(self) -> None:
        for broker_id in self._targets:
            while broker_id not in self.ports:
                port = free_port()
                with contextlib.suppress(OSError):  # another process has taken the port
                    await asyncio.start_server(partial(self._serve, broker_id), "127.0.0.1", port)
                    self.ports[broker_id] = port

    async def _serve(
        self, broker_id: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        if broker_id in self._closed:
            writer.transport.abort()
            return
        try:
            behind = await asyncio.open_connection("127.0.0.1", self._targets[broker_id])
        except OSError:
            writer.transport.abort()
            return
        both = {writer, behind[1]}
        self._writers[broker_id] |= both
        try:
            if broker_id not in self._closed:  # it may have been blocked meanwhile
                requests = self._copy(reader, behind[1], client=writer)
                await asyncio.gather(requests, self._copy(behind[0], writer))
        finally:
            self._writers[broker_id] -= both
            for each in both:
                each.transport.abort()

    async def _copy(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        client: asyncio.StreamWriter | None = None,
    ) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                self.on_data(data)
                if client and self.mute_after and self.mute_after in data:
                    self._muted.add(client)
                if writer in self._muted:
                    continue
                await self._is_flowing.wait()
                writer.write(data)
                await writer.drain()
        writer.transport.abort()
