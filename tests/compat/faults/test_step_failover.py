"""srun during a leader failover and on a lagging follower, with three controllers and real slurmd."""

import shutil

import pytest

from tests.support.faults.ha_cluster import HaCluster, ha_skip_reason
from tests.support.slurm.real_slurmd import start_real_slurmd
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm

SLURMD_CONF = f"""\
SlurmdSpoolDir={CLUSTER_DIR}/spool.%n
SlurmdPidFile={CLUSTER_DIR}/slurmd.%n.pid
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MpiDefault=none
SelectType=select/cons_tres
SlurmdParameters=config_overrides
"""
SCRIPT = """\
#!/bin/bash
srun -l sh -c 'touch begun$SLURM_PROCID; while [ ! -e go ]; do sleep 0.05; done; exit 3'; echo "exit $?"
srun -n1 sleep 0.1 & srun -n1 echo after
wait
until [ -e enough ]; do sleep 0.05; done
"""


class SlurmdCluster(HaCluster):
    """A three-controller cluster whose nodes run Slurm's slurmd."""

    def start_node(self, name: str) -> None:
        conf = self.sandbox.read("/etc/slurm/slurm.conf")
        conf = conf if SLURMD_CONF in conf else conf + SLURMD_CONF
        self.daemons[name] = start_real_slurmd(self.sandbox, name, conf)


@thorough_only
def test_running_and_waiting_sruns_survive_failover():
    if reason := ha_skip_reason() or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    with SlurmdCluster() as cluster:
        cluster.sandbox.write("/mnt/alice/steps.sh", SCRIPT, "alice", 0o755)
        job = cluster.sandbox.run("sbatch --parsable -N2 -n2 -o out steps.sh", "alice").stdout.strip()
        step_command = f"srun --jobid={job} -N2 -n2 -l echo waited"
        cluster.wait_until("the step runs", lambda: cluster.command("ls /mnt/alice/begun[01] | wc -l") == "2")
        pending_step = cluster.sandbox.spawn(
            ["bash", "-c", f"cd; exec {step_command} >later 2>&1"], "/dev/null", "alice"
        )
        cluster.wait_until("another waits", lambda: "PENDING" in cluster.command(f"scontrol show step {job}"))
        allocation_args = ["bash", "-c", "cd; exec srun -Q -N2 --exclusive echo granted >outside 2>&1"]
        queued = cluster.sandbox.spawn(allocation_args, "/dev/null", "alice")
        cluster.wait_until("an allocation waits", lambda: cluster.command("squeue -h -t pending"))

        leader = cluster.wait_for_leader()
        cluster.kill(leader)
        survivors = tuple(name for name in cluster.members if name != leader)
        cluster.wait_for_leader(survivors, other_than=leader)
        list_steps = f"squeue -h -s -j {job} -o %i/%N"
        cluster.wait_until("the step is known", lambda: f"{job}.0/n[1-2]" in cluster.command(list_steps))
        assert "PENDING" in cluster.command(f"scontrol show step {job}")

        cluster.sandbox.write("/mnt/alice/go", "")
        assert pending_step.wait(30) == 0, cluster.sandbox.read("/mnt/alice/later")
        assert sorted(cluster.sandbox.read("/mnt/alice/later").splitlines())[:2] == ["0: waited", "1: waited"]
        cluster.sandbox.write("/mnt/alice/enough", "")
        cluster.wait_until("the job has ended", lambda: not cluster.command(f"squeue -h -j {job}"))
        output = cluster.sandbox.read("/mnt/alice/out").splitlines()
        assert "exit 3" in output and "after" in output, output
        assert (queued.wait(30), cluster.sandbox.read("/mnt/alice/outside")) == (0, "granted\ngranted\n")


@thorough_only
def test_srun_keeps_an_allocation_that_its_controller_has_not_applied_yet():
    if reason := ha_skip_reason():
        pytest.skip(reason)
    with HaCluster() as cluster:
        leader = cluster.wait_for_leader()
        follower = next(name for name in cluster.members if name != leader)
        on_leader, on_follower = (f"SLURM_CONF={cluster.write_slurm_conf(name)}" for name in (leader, follower))
        srun = cluster.sandbox.spawn(["env", on_follower, "srun", "-Q", "--hold", "echo", "granted"], "/mnt/root/out")
        job = cluster.wait_until("the follower has the job", lambda: cluster.command(f"{on_follower} squeue -ho %i"))
        cluster.flurm(f"""eval --config {cluster.config_path(follower)} 'sys.suspend("flurm_state_manager")'""")
        cluster.command(f"{on_leader} scontrol release {job}")
        assert (srun.wait(60), cluster.sandbox.read("/mnt/root/out")) == (0, "granted\n")
