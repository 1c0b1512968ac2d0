"""Record the files that three controllers of a release leave on disk, and resume a cluster from them.

`python -m tests.support.upgrade.record_ha_state CHECKOUT TARGET.tar.xz` records the controllers of another checkout.
They are killed, so log entries follow each one's last snapshot and one job is still running.
"""

import base64
import sys
from pathlib import Path

from tests.support.faults.ha_cluster import HaCluster
from tests.support.slurm.sandbox import CLUSTER_DIR

STATE_GLOBS = "c?/state/raft c?/state/snapshots c?/state/blobs"


class RecordingHaCluster(HaCluster):
    """Three controllers that run the release in `release_dir`."""

    def __init__(self, release_dir: Path) -> None:
        self.release_dir = release_dir
        super().__init__(snapshot_interval=30)

    def start(self, name: str, release_dir: Path | None = None) -> None:
        super().start(name, release_dir or self.release_dir)

    def run_scenario(self) -> None:
        """Submit jobs of every kind, before and after the last snapshot."""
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
        result = self.sandbox.run(command)
        assert result.exit == 0, result.stderr
        return result.stdout.strip()

    def kill_and_archive(self) -> bytes:
        """Kill all controllers and return a .tar.xz archive of their state."""
        for name in self.members:
            self.kill(name)
        tar_options = "--owner=0 --group=0 --mtime=@0 --sort=name"
        return base64.b64decode(self.run(f"cd {CLUSTER_DIR} && tar cJ {tar_options} {STATE_GLOBS} | base64 -w0"))


class ResumedHaCluster(HaCluster):
    """Three controllers of the current release, started on state from an archive."""

    def __init__(self, archive: Path) -> None:
        self.archive = archive
        super().__init__()

    def wait_for_nodes(self) -> None:
        """Wait until both nodes respond. Neither becomes idle: one is drained and the other has a job."""
        self.wait_until("both nodes are there", lambda: "*" not in self.command("sinfo -h -N -o %T"))

    def _prepare(self) -> None:
        super()._prepare()
        self.sandbox.write("/mnt/root/left", base64.b64encode(self.archive.read_bytes()).decode())
        backdate = f"touch -d 2020-01-01 {CLUSTER_DIR}/*.toml"  # a site's files predate the upgrade
        result = self.sandbox.run(f"{backdate} && base64 -d /mnt/root/left | tar xJ -C {CLUSTER_DIR}")
        assert result.exit == 0, result.stderr


def main(release_dir: Path, target: Path) -> None:
    """Record the release in `release_dir` and write the archive to `target`."""
    with RecordingHaCluster(release_dir) as cluster:
        cluster.run_scenario()
        target.write_bytes(cluster.kill_and_archive())


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]))
