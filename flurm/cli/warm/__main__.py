"""The entry point of a warm process: `python -m flurm.cli.warm PROTOCOL FIRST_COMMAND`."""

import sys

from flurm.cli.warm.installation import Installation
from flurm.client.startup import prepare_command
from flurm.util.utf8 import ensure_utf8_mode


def main(protocol: str, first_command: str) -> None:
    """Load what most commands need, and serve until the process is idle or out of date."""
    ensure_utf8_mode()
    installation = Installation()  # Before most imports, so that it notices an upgrade during them.
    prepare_command(first_command)
    from flurm.cli.warm import channel, server, worker

    if protocol == channel.PROTOCOL:
        worker.preload(first_command)
        installation.add_loaded_modules()
        server.Server(installation).run()


if __name__ == "__main__":
    main(*sys.argv[1:])
