"""Reads and verifies the audit logs of all brokers and their consoles."""

import ast
import asyncio
import re
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Final

import msgspec

from kavka.audit.chain import verify
from kavka.audit.files import FILES
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.protocol.messages.k30006_read_audit import ReadAuditRequest, ReadAuditResponse
from kavka.runtime.texts import tr
from kavka.wire_client import BrokerUnavailable

if TYPE_CHECKING:
    from kavka.client.connection import RequestSender

_LOGS: Final = ((0, 1), (2, 3))  # (current, rotated) file of the broker and of its console
_CHAIN: Final = "chain"  # field with the hash that ends each line
_LINE: Final = re.compile(r"(\d+) (\w+) (done|failed|denied)\b(.*)", re.DOTALL)
_FIELD: Final = re.compile(r"""(\w+)=('(?:[^'\\]|\\.)*'…?|"(?:[^"\\]|\\.)*"…?|\S+)""")


class Entry(msgspec.Struct, frozen=True):
    """Audit log entry. ``details`` holds any additional fields."""

    time_ms: int
    broker: int
    action: str
    result: str  # done, failed or denied
    resource: str
    user: str
    host: str
    details: dict[str, str]
    text: str


class AuditQuery(msgspec.Struct, frozen=True, kw_only=True):
    """Audit log filter.

    Times are inclusive Unix timestamps in ms. ``user`` and ``contains`` are case-insensitive
    substrings.
    """

    since: int = 0
    until: int | None = None
    user: str = ""
    result: str = ""
    contains: str = ""
    limit: int = 100

    def matches(self, entry: Entry) -> bool:
        """Return whether an entry passes the filter."""
        return (
            (self.until is None or entry.time_ms <= self.until)
            and self.user.lower() in entry.user.lower()
            and self.result in ("", entry.result)
            and self.contains.lower() in entry.text.lower()
        )


async def read_audit(
    brokers: "RequestSender", ids: list[int], query: AuditQuery
) -> tuple[list[Entry], dict[int, str]]:
    """Return the newest matching entries, and the error of each broker that failed."""

    async def from_broker(node: int) -> list[Entry] | str:
        try:
            logs = [await _search_log(brokers, node, files, query) for files in _LOGS]
        except (BrokerUnavailable, KafkaError) as error:
            return str(error)
        return [entry for log in logs for entry in log]

    results = dict(zip(ids, await asyncio.gather(*map(from_broker, ids)), strict=True))
    found = [
        entry for response in results.values() if isinstance(response, list) for entry in response
    ]
    found.sort(key=lambda entry: entry.time_ms, reverse=True)
    if len(found) > query.limit:  # keep entries with equal timestamps on one page
        last = found[query.limit - 1].time_ms
        found = [entry for entry in found if entry.time_ms >= last]
    return found, {node: error for node, error in results.items() if isinstance(error, str)}


class Fault(msgspec.Struct, frozen=True):
    """Audit log line at which a change, removal or insertion was detected."""

    line: int
    reason: str
    text: str


class LogVerdict(msgspec.Struct, frozen=True):
    """The result of checking one audit log for tampering.

    ``head`` is the hash of the log's last line. Store this hash elsewhere, so that you can later
    detect whether the whole log has been rewritten.
    """

    broker: int
    log: str
    lines: int
    older: int  # lines written before hashing existed; cannot be verified
    head: str
    faults: list[Fault]


async def verify_audit(
    brokers: "RequestSender", ids: list[int]
) -> tuple[list[LogVerdict], dict[int, str]]:
    """Check the hash chain of every audit log for tampering.

    Return a result for each log, and an error message for each broker that could not be read.
    """
    found, missing = [], {}
    for node in ids:
        try:
            for newer, older in _LOGS:
                lines = [each async for each in _raw(brokers, node, newer)]
                lines += [each async for each in _raw(brokers, node, older)]
                verification = await asyncio.to_thread(verify, lines[::-1])
                if verification.lines:
                    found.append(
                        LogVerdict(
                            node,
                            FILES[newer],
                            verification.lines,
                            verification.older,
                            verification.head,
                            [Fault(*each) for each in verification.faults],
                        )
                    )
        except (BrokerUnavailable, KafkaError) as error:
            missing[node] = str(error)
    return found, missing


async def _search_log(
    brokers: "RequestSender", node: int, files: tuple[int, ...], query: AuditQuery
) -> list[Entry]:
    found: list[Entry] = []
    for file in files:
        async for line in _backwards(brokers, node, file):
            entry = parse(line, node)
            if entry is None:
                continue
            full = len(found) >= query.limit and entry.time_ms < found[-1].time_ms
            if entry.time_ms < query.since or full:
                return found
            if query.matches(entry):
                found.append(entry)
    return found


async def _backwards(brokers: "RequestSender", node: int, file: int) -> AsyncIterator[str]:
    """Yield the lines of a file, last line first."""
    async for line in _raw(brokers, node, file):
        yield line.decode("utf-8", "replace")


async def _raw(brokers: "RequestSender", node: int, file: int) -> AsyncIterator[bytes]:
    end = -1
    rest = b""
    while end:
        request = ReadAuditRequest(file=file, end=end)
        response = await brokers.send(request, ReadAuditResponse, node)
        if response.error_code != ErrorCode.NONE:
            raise KafkaError(ErrorCode(response.error_code), tr("The audit log cannot be read"))
        end = response.start
        lines = (bytes(response.data) + rest).split(b"\n")
        rest = lines.pop(0) if end else b""
        for line in reversed(lines):
            if line:
                yield line


def parse(line: str, broker: int) -> Entry | None:
    """Parse an audit log line. Return None if it does not record an action."""
    found = _LINE.fullmatch(line)
    if found is None:
        return None
    time, action, result, rest = found.groups()
    fields = {name: _unquote(value) for name, value in _FIELD.findall(rest)}
    fields.pop(_CHAIN, None)
    return Entry(
        time_ms=int(time),
        broker=broker,
        action=action,
        result=result,
        resource=fields.pop("resource", ""),
        user=fields.pop("principal", "").removeprefix("User:"),
        host=fields.pop("host", ""),
        details=fields,
        text=line.partition(" ")[2].partition(f" {_CHAIN}=")[0],
    )


def _unquote(value: str) -> str:
    """Remove the quotes and escapes from a field value."""
    if value[0] not in "'\"":
        return value
    try:
        return str(ast.literal_eval(value))
    except SyntaxError, ValueError:
        return value
