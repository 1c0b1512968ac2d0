"""The leader is killed during a stage-in, and the next one during the stage-out."""

from __future__ import annotations

import pytest

from tests.buffers.yard import SCRIPT
from tests.faults.controllers import Controllers, why_not
from tests.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

HOLD = f"while [ -e {CLUSTER_DIR}/go.$SLURM_JOB_ID ]; do sleep 0.2; done"


class WithScript(Controllers):
    """Their flurm.toml lie in one folder, and the script beside them."""

    def _prepare(self) -> None:
        super()._prepare()
        self.sandbox.write(f"{CLUSTER_DIR}/burst_buffer.lua", SCRIPT)
        self.sandbox.write(f"{CLUSTER_DIR}/burst_buffer.conf", "ValidateTimeout=0\n")


@thorough_only
@pytest.mark.skipif(why_not() is not None, reason=str(why_not()))
def test_the_next_leader_calls_again_what_had_not_ended_and_nothing_else():
    with WithScript(**{"slurm.BurstBufferType": "burst_buffer/lua"}) as cluster:
        sandbox = cluster.sandbox

        def calls() -> list[str]:
            return [line.split()[1] for line in sandbox.read(f"{CLUSTER_DIR}/calls").splitlines()]

        def kill_leader_in(function: str) -> None:
            cluster.await_that(f"{function} runs", lambda: function in calls())
            leader = cluster.await_leader()
            cluster.kill(leader)
            cluster.await_that("another calls it", lambda: calls().count(function) == 2)
            cluster.await_that("once", lambda: cluster.command("pgrep -fc '[b]uffer_call.py'") == "1")
            assert "Size=2MiB" in cluster.command("scontrol show burst")
            cluster.start(leader)

        directive = "#BB_LUA capacity=2M pool=fast wait=data_in wait=data_out"
        job = sandbox.run(
            f"sbatch --parsable -o out --bb '{directive}' --wrap 'echo $BUFFER; {HOLD}'", "alice"
        ).stdout.strip()
        kill_leader_in("data_in")
        sandbox.write(f"{CLUSTER_DIR}/go.{job}", "")
        cluster.await_that("it runs", lambda: sandbox.read("/mnt/alice/out") == f"/fast/{job}\n")
        sandbox.run(f"rm {CLUSTER_DIR}/go.{job}")
        kill_leader_in("data_out")
        sandbox.write(f"{CLUSTER_DIR}/go.{job}", "")
        look = f"squeue -h -t all -j {job} -O state,burstbufferstate"
        cluster.await_that("it is over", lambda: cluster.command(look).split() == ["COMPLETED", "complete"])
        assert " ".join(calls()) == (
            "job_process setup data_in data_in test_data_in real_size paths pre_run post_run data_out data_out "
            "test_data_out teardown"
        )
