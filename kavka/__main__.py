"""``python -m kavka``."""

import gc
from typing import NoReturn


def main() -> NoReturn:
    """Run the command line of this process."""
    gc.disable()  # imports create only long-lived objects, so collecting would waste time
    from kavka.runtime.platform import exit_on_sigterm

    exit_on_sigterm()
    from kavka.cli.main import main as run

    gc.freeze()
    gc.enable()
    run()


if __name__ == "__main__":
    main()
