"""A zygote whose managers note beside the spool which ends they have synced, and read there how long they wait."""

import sys
from pathlib import Path

from flurm.node import spool, tenure, zygote

if __name__ == "__main__":
    place, make_durable = Path(sys.argv[1]).parent, spool.make_durable

    def noted(directory, name):
        make_durable(directory, name)
        with (place / "synced").open("a") as synced:
            print(Path(directory).name, file=synced)

    spool.make_durable, tenure.REPORTED_S = noted, float((place / "reported_s").read_text())
    sys.exit(zygote.main())
