"""What three controllers of a release leave on disk, and a cluster of three that goes on with it.

`python -m tests.upgrade.three CHECKOUT TARGET.tar.xz` has the controllers of another checkout write it. They are
killed, so that entries follow each one's last snapshot, and a job still runs.
"""

import base64
import sys
from pathlib import Path

from tests.faults.controllers import Controllers
from tests.slurm.sandbox import CLUSTER_DIR

KEPT = "c?/state/raft c?/state/snapshots c?/state/blobs"


class Recorded(Controllers):
    """Controllers of the release that lies in `code`."""

    def __init__(self, code: Path) -> None:
        self.code = code
        super().__init__(snapshot_interval=30)

    def start(self, name: str, code: Path | None = None) -> None:
        super().start(name, code or self.code)

    def tell(self) -> None:
        """Jobs of every kind, before and after the last snapshot."""
        submit = "cd /tmp; sbatch --parsable -J"
        running = self.run(f"{submit} running --wrap 'sleep 100'")
        self.run(f"{submit} dependent -d afterok:{running} --wrap true")
        self.run(f"{submit} held -H --wrap true")
        self.run(f"{submit} 'array of 64' -H -a 0-63%4 --wrap true")
        self.run("scontrol update nodename=n2 state=drain reason='broken fan'")
        self.run("scontrol update partitionname=debug maxtime=77")
        self.run(f"for i in $(seq 20); do {submit} many -H --wrap true; done")
        self.run(f"{submit} 'array of 65' -H -a 0-64 --wrap true")

    def run(self, command: str) -> str:
        done = self.sandbox.run(command)
        assert done.exit == 0, done.stderr
        return done.stdout.strip()

    def leave(self) -> bytes:
        """Kill them all; the archive of what they leave."""
        for name in self.members:
            self.kill(name)
        plain = "--owner=0 --group=0 --mtime=@0 --sort=name"
        return base64.b64decode(self.run(f"cd {CLUSTER_DIR} && tar cJ {plain} {KEPT} | base64 -w0"))


class GoneOn(Controllers):
    """Today's controllers, each with the state that it was left."""

    def __init__(self, archive: Path) -> None:
        self.archive = archive
        super().__init__()

    def await_nodes(self) -> None:
        """One is drained and the other has a job."""
        self.await_that("both nodes are there", lambda: "*" not in self.command("sinfo -h -N -o %T"))

    def _prepare(self) -> None:
        super()._prepare()
        self.sandbox.write("/mnt/root/left", base64.b64encode(self.archive.read_bytes()).decode())
        untouched = f"touch -d 2020-01-01 {CLUSTER_DIR}/*.toml"  # as a site's files are since before the upgrade
        done = self.sandbox.run(f"{untouched} && base64 -d /mnt/root/left | tar xJ -C {CLUSTER_DIR}")
        assert done.exit == 0, done.stderr


def main(code: Path, target: Path) -> None:
    """Write the archive."""
    with Recorded(code) as three:
        three.tell()
        target.write_bytes(three.leave())


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]))
