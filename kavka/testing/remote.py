"""A test broker in a child process, and the client for its HTTP control API."""

import contextlib
import json
import os
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote

from kavka.config.variables import READY_FILE
from kavka.protocol.errors import ErrorCode, KafkaError
from kavka.runtime.http_client import HttpClient, Origin
from kavka.runtime.unpatched import green_library, shielded
from kavka.testing import security
from kavka.testing.chaos_plan import Names, Selection
from kavka.testing.events import GroupStatus, Member
from kavka.testing.fault_rules import ChaosOutcome, ChaosState, Plan, State
from kavka.testing.operations import GroupOffset
from kavka.testing.patches import poll
from kavka.testing.records import EncodedRecord, Record, record_from_json, record_to_json
from kavka.testing.request_log import SeenRequest
from kavka.testing.security import PLAINTEXT, ConnectionInfo

_STOP_SECONDS: Final = 20.0
_TIMEOUT_SECONDS: Final = 90.0
_VARIABLE_ESCAPES: Final = {".": "_", "_": "__", "-": "___"}


class BrokerProcess:
    """A child process that runs ``kavka serve --ephemeral``."""

    def __init__(
        self,
        settings: Mapping[str, str],
        protocol: str,
        users: Mapping[str, str],
        also_at: str,
        mechanisms: Sequence[str] = (),
    ) -> None:
        """Start the process and wait until it is ready. Raises RuntimeError if it exits."""
        if protocol.startswith("SASL") and not mechanisms:
            settings = {**settings, **security.sasl_settings(protocol, users, also_at)}
        # Settings can contain secrets, and other users can read a process's arguments.
        environment = {**os.environ, **{_variable(name): settings[name] for name in settings}}
        environment[READY_FILE] = ""
        command = [sys.executable, "-m", "kavka", "serve", "--ephemeral", "--security", protocol]
        if also_at:
            command += ["--also-at", also_at]
        if mechanisms:
            command += ["--mechanisms", ",".join(mechanisms)]
            environment[security.USERS_VARIABLE] = json.dumps(dict(users))
        # gevent disables the original class.
        popen = sys.modules["subprocess"].Popen if green_library() else subprocess.Popen
        self._process: subprocess.Popen[bytes] = popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            env=environment,
        )
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line:
            self.stop()
            raise RuntimeError("the broker process did not start; see its standard error output")
        ready = json.loads(line)
        self.control = RemoteControl(ready["control"])
        self.access = ConnectionInfo(
            ready["bootstrap_servers"],
            ready.get("security_protocol", PLAINTEXT),
            users,
            ready.get("ca"),
            ready.get("also_at"),
            mechanisms[0] if mechanisms else "PLAIN",
            ready.get("token_url"),
        )

    def stop(self) -> None:
        """Terminate the process, and kill it if it does not exit in time."""
        process = self._process
        process.terminate()
        try:
            process.wait(_STOP_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        assert process.stdout is not None
        process.stdout.close()
        with contextlib.suppress(AttributeError):  # not set if the broker never started
            self.control.close()


class RemoteControl:
    """The ``Control`` of a broker in another process. Each thread has its own HTTP connection."""

    def __init__(self, url: str) -> None:
        self._origin = Origin.of(url)
        self._thread = threading.local()
        self._connections: list[HttpClient] = []
        self._warnings: dict[int, str] = {}  # by fault id

    def create_topic(
        self, name: str, partitions: int, replication_factor: int, configs: Mapping[str, str]
    ) -> None:
        body = {"name": name, "partitions": partitions, "config": dict(configs)}
        self._call("POST", "/topics", {**body, "replication_factor": replication_factor})

    def seed(self, topics: Mapping[str, Sequence[EncodedRecord]]) -> None:
        body = {topic: list(map(record_to_json, records)) for topic, records in topics.items()}
        self._call("POST", "/seed", body)

    def records(self, topic: str) -> list[Record]:
        return list(map(record_from_json, self._call("GET", f"/records/{quote(topic, safe='')}")))

    def add_partitions(self, topic: str, count: int = 1) -> None:
        self._call("POST", f"{_topic_path(topic)}/partitions", {"count": count})

    def delete_records(
        self, topic: str, before: int | None = None, partition: int | None = None
    ) -> None:
        body = {"before": before, "partition": partition}
        self._call("POST", f"{_topic_path(topic)}/delete-records", body)

    def add_marker(self, topic: str, partition: int = 0) -> None:
        self._call("POST", f"{_topic_path(topic)}/marker", {"partition": partition})

    def configure_group(self, group: str, configs: Mapping[str, str]) -> None:
        self._call("POST", f"{_group_path(group)}/config", dict(configs))

    def group_offsets(self, group: str, topic: str | None) -> list[GroupOffset]:
        query = "" if topic is None else f"?topic={quote(topic)}"
        found = self._call("GET", f"/offsets/{quote(group, safe='')}{query}")
        return [GroupOffset(**each) for each in found]

    def group(self, group: str) -> GroupStatus:
        found = self._call("GET", _group_path(group))
        members = [
            Member(
                each["member_id"],
                each["client_id"],
                [(p["topic"], p["partition"]) for p in each["assignment"]],
            )
            for each in found["members"]
        ]
        return GroupStatus(found["state"], found["topics"], members)

    def rebalance(self, group: str) -> None:
        self._call("POST", f"{_group_path(group)}/rebalance")

    def expel(self, group: str, member: str | None = None) -> None:
        self._call("POST", f"{_group_path(group)}/expel", {"member": member})

    def redeliver(self, group: str, topic: str | None = None, last: int | None = None) -> None:
        self._call("POST", f"{_group_path(group)}/redeliver", {"topic": topic, "last": last})

    def set_offsets(self, group: str, offsets: Mapping[tuple[str, int], int]) -> None:
        body: dict[str, dict[int, int]] = {}
        for (topic, partition), offset in offsets.items():
            body.setdefault(topic, {})[partition] = offset
        self._call("POST", f"{_group_path(group)}/offsets", body)

    def fence_producer(self, transactional_id: str) -> None:
        self._call("POST", f"/producers/{quote(transactional_id, safe='')}/fence")

    def add_guest(self, group: str) -> None:
        self._call("POST", f"{_group_path(group)}/another-member")

    def remove_guest(self, group: str) -> None:
        self._call("DELETE", f"{_group_path(group)}/another-member")

    def start_chaos(self, seed: int | None = None, **selection: Names) -> int:
        body = {"seed": seed, **Selection.parse(**selection)._asdict()}
        return int(self._call("POST", "/chaos", body)["seed"])

    def mark_chaos(self) -> None:
        self._call("POST", "/chaos/mark")

    def settle_chaos(self) -> bool:
        return bool(self._call("POST", "/chaos/settle")["settled"])

    def stop_chaos(self) -> None:
        self._call("DELETE", "/chaos")

    def chaos(self) -> ChaosState:
        return ChaosState(**self._call("GET", "/chaos"))

    def chaos_outcome(self) -> ChaosOutcome:
        return ChaosOutcome(**self._call("GET", "/chaos/outcome"))

    def report(self) -> dict[str, list[str]]:
        return dict(self._call("GET", "/report"))

    def schema_registry_url(self) -> str:
        return str(self._call("POST", "/schema-registry")["url"])

    def reset(self) -> None:
        self._call("POST", "/reset")

    def restart(self) -> None:
        self._call("POST", "/restart")

    def begin_outage(self) -> None:
        self._call("POST", "/outage")

    def end_outage(self) -> None:
        self._call("DELETE", "/outage")

    def requests(self, api: str | None = None) -> list[SeenRequest]:
        query = "" if api is None else f"?api={quote(api)}"
        return [SeenRequest(**each) for each in self._call("GET", f"/requests{query}")]

    def advance(self, seconds: float) -> None:
        self._call("POST", "/clock", {"seconds": seconds})

    def now_ms(self) -> int:
        return int(self._call("GET", "/clock")["now_ms"])

    def disk(self, state: str) -> None:
        self._call("POST", "/disk", {"state": state})

    def add_fault(self, plan: Plan) -> int:
        added = self._call("POST", "/faults", plan._asdict())
        if "warning" in added:
            self._warnings[added["id"]] = added["warning"]
        return int(added["id"])

    def fault_warning(self, fault_id: int) -> str:
        return self._warnings.pop(fault_id, "")

    def fault(self, fault_id: int) -> State:
        return State(**self._call("GET", f"/faults/{fault_id}"))

    def wait_for_fault(self, fault_id: int, fired: int, seconds: float) -> bool:
        # One long request would block the green threads that are to trigger the fault.
        return any(self.fault(fault_id).fired >= fired for _ in poll(seconds))

    def release_fault(self, fault_id: int) -> None:
        self._call("POST", f"/faults/{fault_id}/release")

    def remove_fault(self, fault_id: int) -> None:
        self._call("DELETE", f"/faults/{fault_id}")

    def clear_faults(self) -> None:
        self._call("DELETE", "/faults")

    def close(self) -> None:
        """Close all connections."""
        for connection in self._connections:
            connection.close()

    @shielded()
    def _call(self, method: str, path: str, body: object = None) -> Any:
        connection = getattr(self._thread, "connection", None)
        if connection is None:
            connection = HttpClient(self._origin, timeout=_TIMEOUT_SECONDS)
            self._thread.connection = connection
            self._connections.append(connection)
        data = None if body is None else json.dumps(body).encode()
        response = connection.send(method, path, data, {"Content-Type": "application/json"})
        # No size limit: a test may ask its own broker for all the records of a topic.
        result = json.loads(connection.read(response, bytes_max=None))
        if response.status == HTTPStatus.OK:
            return result
        if "code" in result:
            raise KafkaError(ErrorCode[result["code"]], result["error"])
        raise ValueError(result["error"])


def _topic_path(topic: str) -> str:
    return f"/topics/{quote(topic, safe='')}"


def _group_path(group: str) -> str:
    return f"/groups/{quote(group, safe='')}"


def _variable(setting: str) -> str:
    """Return the name of the environment variable for a broker setting."""
    return "KAVKA_CFG_" + "".join(_VARIABLE_ESCAPES.get(char, char.upper()) for char in setting)
