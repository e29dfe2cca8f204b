"""The thread in which ``kavka produce`` reads its input."""

import asyncio
import subprocess
import sys
import threading

from kavka.cli.commands import produce

# The last line arrives only when the command has closed its event loop.
LATE_INPUT = """
import os, sys, threading
from kavka.cli.main import execute

reading, writing = os.pipe()
os.dup2(reading, 0)
os.write(writing, b"k\\tv\\nno key\\n")
status = execute(sys.argv[1:])
[reader] = [each for each in threading.enumerate() if each.name == "standard input"]
os.write(writing, b"k\\tw\\n")
reader.join()
sys.exit(status)
"""


def test_input_after_a_bad_line_causes_no_warning(broker, topic):
    line = ["produce", topic, "-b", broker.bootstrap, "--property", "parse.key=true"]
    command = [sys.executable, "-c", LATE_INPUT, *line]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 1
    assert done.stderr == (
        "kavka: No key separator found on line number 2: 'no key'; the 1 messages before it were "
        "sent\n"
    )


def test_the_reader_waits_while_the_queue_is_full():
    async def fill():
        chunks = produce._Chunks()
        permits = [threading.Event() for _ in range(chunks.capacity + 1)]
        for each in permits:
            chunks.add(bytes(produce._CHUNK), each)
        assert [each.is_set() for each in permits] == [True] * chunks.capacity + [False]
        await chunks.get()
        assert permits[-1].is_set()

    asyncio.run(fill())
