"""A saturated broker serves a real client, and says which clients saturate it."""

import contextlib
import json
import re
import socket
from concurrent.futures import ThreadPoolExecutor
from urllib.request import Request, urlopen

from confluent_kafka import Consumer, Producer

from bench.wire import batch_of, produce_many_frame
from tests.support.broker_process import free_port, running_broker, wait_for
from tests.support.cli import kavka
from tests.support.wire import WireClient

CONNECTIONS = 20


@contextlib.contextmanager
def flooded(port: int):
    with WireClient(port) as client:
        client.create_topics("flood", partitions=2)
        client.create_topics("quiet")
    requests = produce_many_frame("flood", range(2), batch_of(20, 10), acks=0) * 1000
    sockets = [socket.create_connection(("127.0.0.1", port)) for _ in range(CONNECTIONS)]

    def send(sock: socket.socket) -> None:
        with contextlib.suppress(BrokenPipeError):
            while True:
                sock.sendall(requests)

    with ThreadPoolExecutor(CONNECTIONS) as threads:
        senders = [threads.submit(send, sock) for sock in sockets]
        try:
            yield
            assert not any(sender.done() for sender in senders)
        finally:
            for sock in sockets:
                with sock, contextlib.suppress(OSError):
                    sock.shutdown(socket.SHUT_RDWR)


def test_a_saturated_broker_serves_others_and_names_the_cause(tmp_path) -> None:
    address = f"127.0.0.1:{free_port()}"

    def call(path: str, method: str = "GET", body: object = None) -> str:
        data = None if method == "GET" else json.dumps(body or {}).encode()
        headers = {"Content-Type": "application/json"}
        request = Request(f"http://{address}{path}", data, headers, method=method)
        with urlopen(request, timeout=120) as response:
            return response.read().decode()

    def state() -> str:
        return json.loads(call("/api/v1/health"))["checks"]["saturation"]["state"]

    def doctor() -> str:
        return kavka(broker, "doctor").stdout

    def alarms() -> str:
        call("/api/v1/alarms:evaluate", "POST")
        return call("/api/v1/alarms")

    with running_broker(tmp_path / "data", {"management.listener": address}) as broker:
        assert state() == "ok"
        rule = {"name": "Busy", "figure": "saturation", "comparison": ">", "threshold": 75}
        call("/api/v1/alarm-rules/busy", "PUT", {**rule, "periods": 1})
        with flooded(broker.port):
            settings = {"bootstrap.servers": broker.bootstrap}
            producer = Producer(settings)
            producer.produce("quiet", b"hello")
            assert producer.flush(120) == 0
            consumer = Consumer({**settings, "group.id": "g", "auto.offset.reset": "earliest"})
            consumer.subscribe(["quiet"])
            assert consumer.poll(120).value() == b"hello"
            consumer.close()

            wait_for("the health check to warn", lambda: state() == "warning")
            cause = "busiest clients: 'bench' ('User:ANONYMOUS', 127.0.0.1)"
            wait_for("doctor to name the clients", lambda: cause in " ".join(doctor().split()))
            wait_for("the alarm to name the clients", lambda: cause in alarms())
            assert json.loads(call("/readyz"))["status"] == "ok"
            assert re.search(r"^kavka_saturated_seconds_total [1-9]", call("/metrics"), re.M)
