"""Burst buffers across failovers: one leader is killed during stage-in, and the next during stage-out."""

import pytest

from tests.support.burst_buffer.sandbox_cluster import SCRIPT
from tests.support.faults.ha_cluster import HaCluster, ha_skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

HOLD = f"while [ -e {CLUSTER_DIR}/go.$SLURM_JOB_ID ]; do sleep 0.2; done"


class BurstBufferControllers(HaCluster):
    """Controllers with burst_buffer.lua in the directory that holds their flurm.toml files."""

    def _prepare(self) -> None:
        super()._prepare()
        self.sandbox.write(f"{CLUSTER_DIR}/burst_buffer.lua", SCRIPT)
        self.sandbox.write(f"{CLUSTER_DIR}/burst_buffer.conf", "ValidateTimeout=0\n")


@thorough_only
@pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason()))
def test_new_leader_repeats_only_unfinished_calls():
    with BurstBufferControllers(**{"slurm.BurstBufferType": "burst_buffer/lua"}) as cluster:
        sandbox = cluster.sandbox

        def calls() -> list[str]:
            return [line.split()[1] for line in sandbox.read(f"{CLUSTER_DIR}/calls").splitlines()]

        def kill_leader_in(function: str) -> None:
            cluster.wait_until(f"{function} runs", lambda: function in calls())
            leader = cluster.wait_for_leader()
            cluster.kill(leader)
            cluster.wait_until("another calls it", lambda: calls().count(function) == 2)
            cluster.wait_until("once", lambda: cluster.command("pgrep -fc '[b]uffer_call.py'") == "1")
            assert "Size=2MiB" in cluster.command("scontrol show burst")
            cluster.start(leader)

        directive = "#BB_LUA capacity=2M pool=fast wait=data_in wait=data_out"
        job = sandbox.run(
            f"sbatch --parsable -o out --bb '{directive}' --wrap 'echo $BUFFER; {HOLD}'", "alice"
        ).stdout.strip()
        kill_leader_in("data_in")
        sandbox.write(f"{CLUSTER_DIR}/go.{job}", "")
        cluster.wait_until("it runs", lambda: sandbox.read("/mnt/alice/out") == f"/fast/{job}\n")
        sandbox.run(f"rm {CLUSTER_DIR}/go.{job}")
        kill_leader_in("data_out")
        sandbox.write(f"{CLUSTER_DIR}/go.{job}", "")
        show_state = f"squeue -h -t all -j {job} -O state,burstbufferstate"
        cluster.wait_until("it is over", lambda: cluster.command(show_state).split() == ["COMPLETED", "complete"])
        assert " ".join(calls()) == (
            "job_process setup data_in data_in test_data_in real_size paths pre_run post_run data_out data_out "
            "test_data_out teardown"
        )
