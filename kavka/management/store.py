"""Console data in the cluster's metadata store, such as logins, alarm rules and tasks.

The consoles of all brokers see the same data. Each kind of value is one msgspec Struct. Unknown
fields are ignored on reading, so consoles of different versions can run at the same time.

While ZooKeeper is not responding, the broker serves reads from its own copy, and writes time out.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING

import msgspec

from kavka.client.errors import raise_on_error
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30002_read_management_data import (
    ReadManagementDataRequest,
    ReadManagementDataResponse,
)
from kavka.protocol.messages.k30003_write_management_data import (
    ANY_VERSION,
    NEW,
    WriteManagementDataRequest,
    WriteManagementDataResponse,
)
from kavka.runtime.loggers import get_logger
from kavka.runtime.texts import plain, tr

if TYPE_CHECKING:
    from kavka.client.connection import RequestSender

log = get_logger("kavka.management")


class Store[T: msgspec.Struct]:
    """Key-value store for one kind of value. Methods raise KafkaError and BrokerUnavailable."""

    def __init__(
        self,
        brokers: "RequestSender",
        kind: str,
        value_type: type[T],
        *,
        skips_invalid: bool = False,
    ) -> None:
        """Create the store. ``kind`` names the collection of values, such as ``alarm-rules``.

        The name may contain only lowercase letters and hyphens. With ``skips_invalid``, an entry
        that is no ``value_type`` counts as missing, so that the others stay readable.
        """
        self._brokers = brokers
        self._kind = kind
        self._type = value_type
        self._skips_invalid = skips_invalid
        self.is_writable = True
        """False if the last read found that ZooKeeper is not responding."""
        self.cached_ms = 0
        """For how long the result of the last read may have missed changes."""

    async def get(self, name: str) -> T | None:
        """Return the value stored under ``name``, or None."""
        entries = await self._read([name])
        return entries[name][0] if entries else None

    async def get_with_version(self, name: str) -> tuple[T, int] | None:
        """Return the value and its version for a conditional :meth:`put`, or None."""
        return (await self._read([name])).get(name)

    async def all(self) -> dict[str, T]:
        """Return all values by name."""
        return {name: value for name, (value, _) in (await self._read(None)).items()}

    async def put(self, name: str, value: T, version: int = ANY_VERSION) -> None:
        """Store a value. With ``version``, this is a compare-and-set.

        Raises KafkaError (INVALID_UPDATE_VERSION) if the stored version differs.
        """
        await self._write(name, msgspec.json.encode(value, enc_hook=plain), version)

    async def add(self, name: str, value: T) -> None:
        """Store a new value. Raises KafkaError (INVALID_UPDATE_VERSION) if the name exists."""
        await self._write(name, msgspec.json.encode(value, enc_hook=plain), NEW)

    async def remove(self, name: str) -> None:
        """Delete a value if it exists."""
        await self._write(name, None, ANY_VERSION)

    async def _read(self, names: Iterable[str] | None) -> dict[str, tuple[T, int]]:
        request = ReadManagementDataRequest(
            kind=self._kind, names=None if names is None else list(names)
        )
        response = await self._brokers.send(request, ReadManagementDataResponse)
        self.is_writable = (
            not response.cached and response.error_code != ErrorCode.REQUEST_TIMED_OUT
        )
        self.cached_ms = response.cached_ms
        _raise_on_error(response.error_code)
        entries = {}
        for each in response.entries:
            try:
                entries[each.name] = msgspec.json.decode(each.data, type=self._type), each.version
            except msgspec.DecodeError as error:
                if not self._skips_invalid:
                    raise
                log.warning(
                    "Ignoring an invalid entry: %s kind=%s name=%s", error, self._kind, each.name
                )
        return entries

    async def _write(self, name: str, data: bytes | None, version: int) -> None:
        request = WriteManagementDataRequest(kind=self._kind, name=name, data=data, version=version)
        response = await self._brokers.send(request, WriteManagementDataResponse)
        _raise_on_error(response.error_code)


def _raise_on_error(code: int) -> None:
    if code == ErrorCode.REQUEST_TIMED_OUT:
        raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, tr("ZooKeeper is not responding"))
    raise_on_error(code)
