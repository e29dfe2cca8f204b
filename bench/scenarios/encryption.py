"""Encryption at rest: broker CPU per MB, compared with a plain topic and the cipher alone."""

import base64
import tempfile
from pathlib import Path
from typing import Final

from bench.brokers import Kavka
from bench.measure import cpu_seconds, warm_memory
from bench.run import Run
from bench.scenarios.tls import CIPHER, cipher_ms, pump
from bench.table import OURS
from bench.wire import Client, batch_of, fetch_frame, produce_frame

KB: Final = 1 << 10
SIZES: Final = {"1 KB": KB, "16 KB": 16 * KB, "1 MB": 1_000_000}
TOPICS: Final = {"plain": "false", "encrypted": "true"}
BYTES: Final = 200_000_000  # produced (in the largest batches) and consumed per measurement
REQUESTS: Final = 10_000  # maximum per measurement
FETCH: Final = 1_000_000


def run(run: Run) -> None:
    with tempfile.TemporaryDirectory() as directory:
        keys = Path(directory) / "keys"
        keys.write_bytes(base64.b64encode(bytes(range(32))))
        broker = Kavka({"log.encryption.key.location": str(keys)})
        try:
            broker.start()
            with Client(broker.bootstrap) as client:
                for topic, enable in TOPICS.items():
                    for size in SIZES.values():
                        client.create_topic(f"{topic}{size}", 1, {"encryption.enable": enable})
                for number in range(run.rounds + 1):
                    print(f"  round {number} of {run.rounds}", flush=True)
                    _round(run, broker, client, number == 0)
        finally:
            broker.remove()


def _count(run: Run, size: int) -> int:
    return max(min(int(BYTES * run.options.scale) // size, REQUESTS), 10)


def _round(run: Run, broker: Kavka, client: Client, warm_up: bool) -> None:
    def add(what: str, value: float, broker_name: str = OURS) -> None:
        if not warm_up:
            run.results.add(what, broker_name, value)

    for label, size in SIZES.items():
        count = _count(run, size)
        for topic in TOPICS:
            name = f"{topic}{size}"
            frame = produce_frame(name, 0, batch_of(size))
            column = OURS if topic == "encrypted" else topic
            warm_memory(2 * BYTES >> 20)
            cpu = cpu_seconds(broker.pid)
            pump(client, frame, count)
            cpu = cpu_seconds(broker.pid) - cpu
            what = f"produce batches of {label}: CPU ms per MB"
            add(what, cpu * 1e3 / (count * size / 1e6), column)
            fetch = fetch_frame(name, [(0, 0)])
            times = max(int(BYTES * run.options.scale) // FETCH, 10)
            cpu = cpu_seconds(broker.pid)
            pump(client, fetch, times)
            cpu = cpu_seconds(broker.pid) - cpu
            what = f"consume 1 MB in batches of {label}: CPU ms"
            add(what, cpu * 1e3 / times, column)
    add(CIPHER, cipher_ms())
