"""``python -m kavka.cli.image SCRIPT ARGUMENT...``, which the image's scripts run."""

import sys

from kavka.cli.image import scripts
from kavka.cli.main import buffer_output
from kavka.cli.terminal import guarded_terminal
from kavka.runtime.platform import exit_on_sigterm

if __name__ == "__main__":
    exit_on_sigterm()
    buffer_output()
    with guarded_terminal():
        sys.exit(scripts.run(sys.argv[1], sys.argv[2:]))
