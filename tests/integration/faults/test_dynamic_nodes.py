"""A dynamic node joins three controllers with the cluster's key and survives a failover."""

import pytest

from tests.support.faults.ha_cluster import BIN_DIR, HaCluster, ha_skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY
from tests.thorough import thorough_only

pytestmark = [
    pytest.mark.slurm,
    pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason())),
    thorough_only,
]


def start_guest(cluster: HaCluster, *extra_args: str) -> None:
    """Start flurmd as a dynamic node named "guest"."""
    args = [str(BIN_DIR / "flurmd"), "--foreground", "-Z", "-N", "guest", "--port", "17009", *extra_args]
    args += ["--munge-key", MUNGE_KEY, "--spool-dir", f"{CLUSTER_DIR}/spool.guest", "--bind", "127.0.0.1"]
    for name in cluster.members:
        args += ["--controller", f"{cluster.addresses[name]}:6817"]
    cluster.daemons["guest"] = cluster.sandbox.spawn(args, f"{CLUSTER_DIR}/guest.out.log")


def run_on_guest(cluster: HaCluster, command: str, options: str = "") -> str:
    """Run a batch job on the dynamic node and return its output."""
    sbatch = f"sbatch --parsable --wait -D /mnt/root -o out.txt {options} -w guest --wrap '{command}'"
    result = cluster.sandbox.run(sbatch)
    assert result.exit == 0, f"{result}\n{cluster.logs()}"
    return cluster.sandbox.read("/mnt/root/out.txt").strip()


def test_dynamic_node_survives_failover():
    with HaCluster() as cluster:

        def node_state() -> str:
            return cluster.command("sinfo -h -n guest -o %T")

        start_guest(cluster, "--conf", "Feature=late", "--cpus", "2", "--memory", "4000")
        cluster.wait_until("the guest is idle", lambda: node_state() == "idle")
        assert run_on_guest(cluster, "echo $SLURMD_NODENAME", "-C late") == "guest"
        leader = cluster.wait_for_leader()
        cluster.kill(leader)
        survivors = tuple(name for name in cluster.members if name != leader)
        cluster.wait_for_leader(survivors, other_than=leader)
        assert run_on_guest(cluster, "echo again $SLURMD_NODENAME") == "again guest"

        cluster.kill("guest", 15)
        start_guest(cluster, "--conf", "Feature=late", "--cpus", "4", "--memory", "4000")
        cluster.wait_until("it has more CPUs", lambda: cluster.command("sinfo -h -n guest -o %c") == "4")
        cluster.wait_until("it is idle again", lambda: node_state() == "idle")
        assert run_on_guest(cluster, "echo $SLURM_JOB_CPUS_PER_NODE", "-N 1 -n 4") == "4"

        result = cluster.sandbox.run("scontrol delete nodename=guest")
        assert result.exit == 0, result
        cluster.start(leader)
        cluster.wait_for_leader()
        for name in cluster.members:
            output = cluster.command(f"SLURM_CONF={cluster.write_slurm_conf(name)} scontrol show nodes guest")
            assert "State=" not in output
