"""A client that opens many connections with a given TLS key exchange.

The key exchange dominates a handshake's cost, and a client's default depends on its system. Python
3.11 cannot select X25519, so the client is a process with its own OpenSSL configuration.
"""

import os
import pickle
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from bench.wire import Client

_CONFIG: Final = """\
openssl_conf = library
[library]
ssl_conf = ssl
[ssl]
system_default = defaults
[defaults]
Groups = {group}
"""


def connect_often(connect: Callable[[], Client], count: int, group: str) -> None:
    """Open ``count`` connections that offer only ``group``, and send one request on each."""
    with tempfile.TemporaryDirectory(prefix="kavka-bench-") as directory:
        config = Path(directory, "openssl.cnf")
        config.write_text(_CONFIG.format(group=group))
        subprocess.run(
            [sys.executable, "-m", __name__],
            input=pickle.dumps((connect, count)),
            env={**os.environ, "OPENSSL_CONF": str(config)},
            check=True,
        )


def _main() -> None:
    connect, count = pickle.load(sys.stdin.buffer)
    for _ in range(count):
        with connect() as client:
            client.metadata([])


if __name__ == "__main__":
    _main()
