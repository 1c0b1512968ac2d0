"""Burst buffer jobs look the same under FLURM as under slurmctld, to Debian's clients and to the Lua script."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.burst_buffer.sandbox_cluster import BurstBufferCluster
from tests.support.slurm import chroots
from tests.support.slurm.cluster import RELEASES
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

FAILURE_REASON = "burst_buffer/lua: slurm_bb_{}: no luck"
LOST_TEARDOWN = re.compile(r"teardown for JobId=\d+ terminated by slurmctld")


def mask_differences(text: str) -> str:
    """Remove times, job IDs and the buffer state of `scontrol show burst`.

    slurmctld uses up a job ID when the script rejects a job, and always reports that state as `allocated`.
    """
    return re.sub(
        r"7\d{4}\b|(CreateTime|\bState)=\S+|\d\d/\d\d/\d\d \d\d:\d\d:\d\d|(?<=Teardown time) ?[\d:]*", "", text
    )


def run_rejections(cluster: BurstBufferCluster) -> dict[str, object]:
    results: dict[str, object] = {}
    for user, directive in (("root", "x"), ("bob", "x"), ("alice", "fail=job_process"), ("alice", "crash=job_process")):
        results[f"{user} {directive}"] = cluster.get_output(f"sbatch --bb '#BB_LUA {directive}' --wrap true", user)
    for directive in ("capacity=1M", "capacity=0 pool=fast", "capacity=1M pool=none"):
        # FLURM prints an extra line with the cause first.
        results[directive] = cluster.submit(directive).splitlines()[-1]
    results["no directive"] = cluster.get_output("srun --bb capacity=1M true", "alice")
    return results


def run_staging(cluster: BurstBufferCluster) -> dict[str, object]:
    """Run one job through all stages while a second waits for space and a third for its stage-out."""
    results: dict[str, object] = {}
    first = cluster.submit("capacity=6000K pool=fast wait=data_out", "-o out --mail-type=stage_out", "echo $BUFFER")
    cluster.wait_for_call(first, "data_out")
    second = cluster.submit("capacity=5M pool=fast wait=data_in")
    third = cluster.get_output(f"sbatch --parsable -w n1 -d afterburstbuffer:{first} --wrap true", "alice")
    cluster.wait_for_output(
        cluster.status_command(first), "STAGE_OUT staging-out burst_buffer/lua: Stage-out in progress"
    )
    cluster.wait_for_output(cluster.status_command(second), "PENDING pending BurstBufferResources")
    cluster.wait_for_output(f"squeue -h -j {third} -o '%T %r'", "PENDING Dependency")
    results["squeue"] = cluster.get_output("squeue -h -S i -o '%t %r'")
    results["show burst"] = cluster.get_output("scontrol show burst; scontrol -v -o show burst", "bob")
    results["show job"] = cluster.get_output(f"scontrol show job {first} | grep -E 'JobState|Burst'")
    results["bbstat"] = cluster.get_output("scontrol show bbstat pools all", "bob")
    if cluster.is_new:  # FLURM's commands print like 24.11, except for a field that the 22.05 protocol lacks.
        for args in ("-v show burst", "-o show burst", "show bbstat pools all", f"show job {first} | grep Burst"):
            flurm_output, slurm_output = (
                re.sub(r"\s+PollInterval=15", "", get_output(f"scontrol {args}"))
                for get_output in (cluster.get_flurm_output, cluster.get_output)
            )
            assert flurm_output == slurm_output
    results["update"] = cluster.get_output(f"scontrol update job={second} burstbuffer=x", "alice")
    cluster.unblock(first)
    cluster.wait_for_output(cluster.status_command(first), "COMPLETED complete None")
    cluster.wait_for_output(cluster.status_command(second), "PENDING staging-in BurstBufferStageIn")
    cluster.unblock(second)
    cluster.wait_for_output(cluster.status_command(second), "COMPLETED complete None")
    cluster.wait_for_output(f"squeue -h -t all -j {third} -o %T", "COMPLETED")
    cluster.wait_for_output(f"grep -c StageOut {CLUSTER_DIR}/mails", "1")
    results["first"] = (
        cluster.calls(first),
        cluster.get_output("cat /mnt/alice/out"),
        cluster.get_output(f"cut -d ' ' -f 3- {CLUSTER_DIR}/mails"),
    )
    cluster.get_output("echo '#BB_LUA from a file' > lines", "alice")
    results["srun"] = cluster.get_output("srun -Q -w n1 --bbf lines printenv BUFFER | tr -d 0-9", "alice")
    return results


def run_cancellations(cluster: BurstBufferCluster) -> dict[str, object]:
    """Cancel a job at each stage and record the script calls, which show whether data was staged out."""
    results: dict[str, object] = {}
    for name, directive, stage, option in (
        ("without room", "capacity=11M pool=fast", "PENDING pending", ""),
        ("staging in", "wait=data_in", "PENDING staging-in", ""),
        ("getting ready", "wait=pre_run", "CONFIGURING pre-run", ""),
        ("running", "x", "RUNNING running", ""),
        ("running, in a hurry", "x", "RUNNING running", "--hurry"),
        ("staging out, in a hurry", "wait=data_out", "STAGE_OUT staging-out", "--hurry"),
    ):
        job = cluster.submit(directive, "", "true" if "data_out" in directive else "sleep 600")
        if directive.startswith("wait="):
            cluster.wait_for_call(job, directive.removeprefix("wait="))
        cluster.wait_for_output(cluster.status_command(job) + " | cut -d ' ' -f 1,2", stage)
        outputs = (
            cluster.get_output(f"scancel {option} {job}", "bob") if option else "",
            cluster.get_output(f"scancel {option} {job}", "alice"),
        )
        cluster.wait_for_output(cluster.status_command(job) + " | cut -d ' ' -f 2", "complete")
        cluster.wait_for_output(
            f"squeue -h -t all -j {job} -o %T", "COMPLETED" if "data_out" in directive else "CANCELLED"
        )
        results[name] = cluster.calls(job), outputs
    return results


def run_failures(cluster: BurstBufferCluster) -> dict[str, object]:
    results: dict[str, object] = {}
    stage_out_job = cluster.submit("fail=data_out")
    cluster.wait_for_output(
        cluster.status_command(stage_out_job), f"STAGE_OUT staging-out {FAILURE_REASON.format('data_out')}"
    )
    stage_in_job = cluster.submit("capacity=1M pool=fast fail=data_in")
    cluster.wait_for_output(
        cluster.status_command(stage_in_job), f"PENDING staging-in {FAILURE_REASON.format('data_in')}"
    )
    results["held"] = cluster.get_output(f"scontrol release {stage_in_job}", "alice")
    results["comment"] = cluster.get_output(
        f"scontrol show job {stage_in_job} | grep SystemComment | sed s/slurm_bb_//"
    )
    cluster.get_output(f"scancel {stage_in_job}; scancel --hurry {stage_out_job}", "alice")
    cluster.wait_for_output("scontrol show burst | grep -c JobID", "0")
    results["kept until cancelled"] = cluster.calls(stage_in_job), cluster.calls(stage_out_job)

    cluster.sandbox.write("/etc/slurm/burst_buffer.conf", "StageInTimeout=5\nFlags=TeardownFailure\n")
    cluster.get_output("scontrol reconfigure")
    cluster.wait_for_output("scontrol show burst | grep -o 'StageInTimeout=[0-9]*'", "StageInTimeout=5")
    hung_job = cluster.submit("capacity=1M pool=fast wait=data_in")
    cluster.wait_for_output(
        cluster.status_command(hung_job) + " | cut -d ' ' -f 1-4",
        "PENDING complete burst_buffer/lua: slurm_bb_data_in:",
    )
    results["never ends"] = (
        cluster.calls(hung_job),
        cluster.get_output(f"squeue -h -j {hung_job} -o %Q"),
        cluster.get_output("scontrol show burst"),
    )
    return results


def run_all_phases(release: str, flurm: bool) -> dict[str, str]:
    """Run all phases on a new cluster and return the masked results. The waits also check behaviour."""
    with BurstBufferCluster(release, "DenyUsers=bob\n", flurm=flurm) as cluster:
        results = run_rejections(cluster) | run_staging(cluster) | run_cancellations(cluster) | run_failures(cluster)
    return {name: mask_differences(str(result)) for name, result in results.items()}


def run_on_slurmctld(release: str) -> dict[str, str]:
    """Run all phases on slurmctld, retrying once if it loses a teardown.

    slurmctld kills the scripts of a cancelled job. If that hits the teardown too, it keeps the buffer.
    """
    try:
        return run_all_phases(release, flurm=False)
    except AssertionError as error:
        if not LOST_TEARDOWN.search(str(error)):
            raise
    return run_all_phases(release, flurm=False)


@thorough_only
@pytest.mark.parametrize("release", RELEASES)
def test_staging_matches_slurmctld(release):
    if reason := chroots.unavailable_reason():
        pytest.skip(reason)
    with ThreadPoolExecutor(1) as pool:
        slurm_future = pool.submit(run_on_slurmctld, release)
        flurm_results = run_all_phases(release, flurm=True)
    assert flurm_results == slurm_future.result()
    assert "setup 1001 1001 fast 6291456,data_in," in flurm_results["first"] and "/fast/" in flurm_results["first"]
    assert "data_out" in flurm_results["running"] and "data_out" not in flurm_results["running, in a hurry"]
