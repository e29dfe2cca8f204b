"""Encryption at rest: broker CPU per MB, compared with a plain topic and the cipher alone."""

import base64
import tempfile
from pathlib import Path
from typing import Final

from bench.brokers import Kavka
from bench.byte_costs import lowest_costs
from bench.compiled_checks import compile_checks
from bench.run import Run
from bench.scenarios.tls import CIPHER, cipher_ms
from bench.table import OURS
from bench.wire import Client

KB: Final = 1 << 10
SIZES: Final = {"1 KB": KB, "16 KB": 16 * KB, "1 MB": 1_000_000}
CONFIGS: Final = {"plain": {}, OURS: {"encryption.enable": "true"}}  # by column


def run(run: Run) -> None:
    with tempfile.TemporaryDirectory() as directory:
        keys = Path(directory) / "keys"
        keys.write_bytes(base64.b64encode(bytes(range(32))))
        broker = Kavka({"log.encryption.key.location": str(keys)})
        try:
            broker.start()
            compile_checks(broker)
            with Client(broker.bootstrap) as client:
                for number in range(run.rounds + 1):
                    print(f"  round {number} of {run.rounds}", flush=True)
                    _round(run, broker, client, number == 0)
        finally:
            broker.remove()


def _round(run: Run, broker: Kavka, client: Client, warm_up: bool) -> None:
    def add(what: str, value: float, broker_name: str = OURS) -> None:
        if not warm_up:
            run.results.add(what, broker_name, value)

    for label, size in SIZES.items():
        for column, config in CONFIGS.items():
            costs = lowest_costs(broker, client, size, run.options.scale, config)
            add(f"produce batches of {label}: CPU ms per MB", costs.produce, column)
            add(f"consume 1 MB in batches of {label}: CPU ms", costs.consume, column)
    add(CIPHER, cipher_ms())
