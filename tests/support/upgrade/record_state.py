"""Record the files that a release leaves on disk: a state directory with varied jobs, and a backup.

Copy this file into a checkout of that release and run it as a module, with the archive (such as `13b9d49.tar.xz`) as
its argument. The controller is killed, so log entries follow the last snapshot and one job is still running.

It uses the checkout's own test helpers. For 0b2c18ba and earlier, copy `tests/upgrade/record.py` of 0b2c18ba instead.
"""

import os
import sys
import tarfile
import tempfile
from pathlib import Path

from protocol.auth import Signer
from tests.support.faults.daemons import Daemons, RpcClient

USER = 65534
STATE_SUBDIRS = ("raft", "snapshots", "blobs")
NODES = """
[flurm.slurmd]
node_name = "n1"
cpus = 8
memory = 2000

[[flurm.nodes]]
name = "n[1-3]"
address = "127.0.0.1"
cpus = 8
memory = 2000

[[flurm.partitions]]
name = "debug"
default = true

[[flurm.partitions]]
name = "long"
nodes = "n[2-3]"
"""

FAKE_UNAME_SCRIPT = """
import os
machine = os.uname_result(("Linux", "n1", "6.1.0", "#1 SMP", "x86_64"))
os.uname = lambda: machine
"""
"""A fixed uname, because a node's system information is part of the state."""


def run_scenario(cluster: Daemons) -> None:
    """Submit jobs of every kind, before and after the last snapshot."""
    user = RpcClient(cluster.address, Signer(cluster.signer.key, USER, USER))
    root = cluster.client

    def submit(script: str = "true", **fields: object) -> int:
        defaults = {"user_id": USER, "group_id": USER, "environment": ["PATH=/usr/bin:/bin", "A=b"]}
        return user.submit(script, **(defaults | fields))

    ended = {root.submit("exit 0", name="done"), root.submit("exit 3", name="failed")}
    cluster.wait_for_jobs(ended)
    running = root.submit("sleep 20", name="running")
    cluster.wait_until("it runs", lambda: root.jobs()[running].job_state == 1)
    submit(name="held", priority=0)
    submit(name="dependent", dependency=f"afterok:{running}")
    submit(name="later", begin_time=4_000_000_000)
    submit(name="array of 64", priority=0, array_inx="0-63%4")
    submit(name="with the group of root", priority=0, group_id=0)
    cancelled = submit(name="cancelled", priority=0)
    run_flurm(cluster, "scancel", str(cancelled))
    run_flurm(cluster, "scontrol", "update", "nodename=n3", "state=drain", "reason=broken fan")
    run_flurm(cluster, "scontrol", "update", "partitionname=long", "state=drain", "maxtime=77")
    for _ in range(60):
        submit(name="many", priority=0)
    cluster.wait_until("there is a snapshot", lambda: list((cluster.state_dir / "snapshots").glob("*.snap")))
    run_flurm(cluster, "backup", "create", str(cluster.directory / "backup.tar.gz"))
    submit(name="array of 65", priority=0, array_inx="0-64")
    submit(name="array of 1001", priority=0, array_inx="0-1000")


def run_flurm(cluster: Daemons, *args: str) -> None:
    """Run a `flurm` command and assert that it succeeds."""
    result = cluster.run(*args)
    assert result.returncode == 0, result.stderr


def main(target: Path) -> None:
    """Write the archive, with daemons that see a fixed uname."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "sitecustomize.py").write_text(FAKE_UNAME_SCRIPT)
        os.environ["PYTHONPATH"] = os.pathsep.join((directory, os.environ.get("PYTHONPATH", "")))
        write_archive(target)


def write_archive(target: Path) -> None:
    """Run the scenario, kill the controller, and archive its state and backup."""
    cluster = Daemons(raft_snapshot_interval=50, controller_name="ctl", embedded_node=True)
    text = cluster.config.read_text()
    cluster.config.write_text(text[: text.index("[flurm.slurmd]")] + NODES)
    with cluster:
        cluster.wait_for_node()
        run_scenario(cluster)
        cluster.kill_controller()
        with tarfile.open(target, "w:xz") as archive:
            for name in STATE_SUBDIRS:
                archive.add(cluster.state_dir / name, f"state/{name}", filter=_strip_metadata)
            archive.add(cluster.directory / "backup.tar.gz", "backup.tar.gz", filter=_strip_metadata)


def _strip_metadata(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    return member


if __name__ == "__main__":
    main(Path(sys.argv[1]))
