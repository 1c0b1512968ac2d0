"""A zygote whose stepds log which step results they have synced to disk.

The log is the file `synced` next to the spool. The file `reported_s` there sets how long a stepd waits before it syncs.
"""

import sys
from pathlib import Path

from flurm.node import spool, zygote
from flurm.node.stepd import main

if __name__ == "__main__":
    node_dir, make_durable = Path(sys.argv[1]).parent, spool.make_durable

    def sync_and_log(directory, name):
        make_durable(directory, name)
        with (node_dir / "synced").open("a") as synced:
            print(Path(directory).name, file=synced)

    spool.make_durable, main.SYNC_DELAY_S = sync_and_log, float((node_dir / "reported_s").read_text())
    sys.exit(zygote.main())
