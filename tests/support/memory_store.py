"""An in-memory management store with ZooKeeper's version checks and simulated console crashes."""

from types import SimpleNamespace

from kavka.management.credentials import CredentialChecker
from kavka.protocol.errors import ErrorCode
from kavka.protocol.messages.k30002_read_management_data import (
    Entry,
    ReadManagementDataRequest,
    ReadManagementDataResponse,
)
from kavka.protocol.messages.k30003_write_management_data import (
    ANY_VERSION,
    NEW,
    WriteManagementDataRequest,
    WriteManagementDataResponse,
)
from kavka.wire_client import BrokerUnavailable


class MemoryStore:
    """A fake of one console's broker connections. Several consoles can share one ``kept`` dict."""

    def __init__(self, kept: dict, broker: int = 1) -> None:
        self.own = SimpleNamespace(broker_id=broker)
        self.kept = kept
        self.writes = 0
        self.dies_at = (-1, False)  # index of the fatal write, and whether it is applied
        self.dead = False

    async def send(self, request, response, broker=None, *, timeout=None):
        if self.dead:
            raise BrokerUnavailable("dead")
        if isinstance(request, ReadManagementDataRequest):
            found = [
                Entry(name=name, data=data, version=version)
                for (kind, name), (data, version) in self.kept.items()
                if kind == request.kind and (request.names is None or name in request.names)
            ]
            return ReadManagementDataResponse(entries=found)
        if not isinstance(request, WriteManagementDataRequest):
            raise BrokerUnavailable("only the store is here")
        at, arrives = self.dies_at
        dies = self.writes == at
        self.writes += 1
        result = self._write(request) if arrives or not dies else None
        if dies:
            self.dead = True
            raise SystemExit  # stops the event loop, like a killed process
        return result

    def _write(self, request: WriteManagementDataRequest) -> WriteManagementDataResponse:
        key = request.kind, request.name
        version = self.kept[key][1] if key in self.kept else NEW
        if request.version not in (ANY_VERSION, version):
            return WriteManagementDataResponse(error_code=ErrorCode.INVALID_UPDATE_VERSION)
        if request.data is None:
            self.kept.pop(key, None)
        else:
            self.kept[key] = request.data, 0 if version == NEW else version + 1
        return WriteManagementDataResponse()


class MemoryCredentials(CredentialChecker):
    """A checker without a cache, whose users' fingerprints are in the dict ``users``."""

    def __init__(self, **users: tuple[str, ...]) -> None:
        super().__init__(None, "")
        self.users = users

    async def current(self, user):
        return self.users.get(user, ())

    async def is_valid(self, user, fingerprints):
        self._valid_until.clear()
        return await super().is_valid(user, fingerprints)


class AnyCredentials(MemoryCredentials):
    """A checker for tests in which no credential changes."""

    async def is_valid(self, user, fingerprints):
        return True
