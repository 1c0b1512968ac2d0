"""FLURM's commands against a real slurmctld 24.11 and 26.05, compared with that release's commands."""

import json

import pytest

from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

QUERIES = (
    "squeue -o '%i %P %j %u %t %D %C %m %l %k %f %Z %E %b'",
    "squeue -s -o '%i %j %N'",
    "squeue -j 5",
    "sinfo -N -n n[1-2] -p debug -o '%N %C %m %T %f'",
    "sinfo -T",
    "scontrol show licenses",
    "scontrol show config | grep '^Prolog[ []' | cut -d= -f2",
    "sacct -S now-1day -Xo jobid,state,alloctres%50",
    "sshare -o account,user,rawshares",
)


@pytest.fixture(scope="module", params=["24.11", "26.05"])
def slurm(request):
    if reason := accounting_skip_reason(request.param):
        pytest.skip(reason)
    conf = ("Licenses=lic:5", "Prolog=/bin/true")
    with AccountingSandbox(Deployment("slurmdbd", "mariadb", "slurmctld", "slurmd"), request.param, conf) as cluster:
        yield cluster


def run_flurm(slurm, command: str, user: str = "alice") -> str:
    return slurm.check_output(f"flurm {command}", user, host=True).strip()


def test_commands_submit_update_list_and_cancel(slurm):
    running = run_flurm(slurm, "sbatch --parsable -L lic --wrap 'srun sleep 999'")
    held = run_flurm(slurm, "sbatch --parsable -H -a 1-5%2 -c2 -t5 --wrap true")
    run_flurm(slurm, f"scontrol update job={held} comment=changed timelimit=4")
    run_flurm(slurm, "scontrol create reservation=later start=now+2days duration=60 nodes=n2 users=alice", "root")
    assert slurm.check_output(f"squeue -hj {held} -o '%k %l'") == "changed 4:00\n"
    slurm.wait_until(f"sacct -nj {running}.0 | grep -q RUNNING && sacct -nj {held} | grep -q PENDING")
    for command in QUERIES:
        expected, actual = slurm.try_run(command, "alice"), slurm.try_run(f"flurm {command}", "alice", host=True)
        assert (actual.stdout, actual.exit) == (expected.stdout, expected.exit), command
    assert {str(job["job_id"]) for job in json.loads(run_flurm(slurm, "squeue --json"))["jobs"]} == {running, held}
    run_flurm(slurm, f"scancel {running} {held}")
    slurm.wait_until('[ -z "$(squeue -h)" ]')


def test_srun_runs_tasks_and_returns_their_exit_code(slurm):
    result = slurm.try_run("flurm srun -N2 sh -c 'echo $SLURM_PROCID; exit 3'", "alice", host=True)
    assert (sorted(result.stdout.split()), result.exit) == (["0", "1"], 3)


def test_nested_srun_uses_block_distribution(slurm):
    inner = "flurm srun --overlap -n4 sh -c 'echo $SLURM_PROCID$SLURMD_NODENAME'"
    env_lines = run_flurm(slurm, "srun -N2 --exclusive -w n1,n2 env").splitlines()
    variables = " ".join(line for line in env_lines if line.startswith("SLURM_DIST"))
    assert sorted(run_flurm(slurm, f"salloc -N2 --exclusive -w n1,n2 env {variables} {inner}").split()) == [
        "0n1", "1n1", "2n2", "3n2",
    ]  # fmt: skip


def test_newer_node_fields_are_sent_with_newer_protocol(slurm):
    run_flurm(slurm, "scontrol update nodename=n2 state=drain reason=test resumeafter=999 instanceid=i-7", "root")
    output = slurm.check_output("scontrol show node n2; scontrol update nodename=n2 state=resume")
    assert "ResumeAfterTime=2" in output and "InstanceId=i-7" in output


def test_feature_too_new_for_controller_is_reported_as_unsupported(slurm):
    result = slurm.try_run("flurm scontrol update partition=debug exclusive=no", host=True)
    assert ("not supported" in result.stderr, result.exit) == ((True, 1) if slurm.release == "24.11" else (False, 0))


def query_newer_columns(cluster) -> list[str]:
    """Return the output tokens of FLURM's sinfo and squeue for a reserved node and a job with a license."""
    cluster.check_output("scontrol create reservation=now start=now duration=30 nodes=n1 users=alice flags=ignore_jobs")
    job = cluster.check_output("sbatch --parsable --reservation=now -L lic --wrap 'sleep 999'", "alice").strip()
    cluster.wait_until(f"squeue -hj {job} -t R | grep -q . && sinfo -hn n1 -o %i | grep -q now")
    commands = (
        "sinfo -hp debug -n n[1-2] -S N -o %N:%i",
        f"squeue -hj {job} -O state,licensesalloc,segmentsize,containerid",
    )
    output = [token for command in commands for token in run_flurm(cluster, command).split()]
    cluster.check_output(f"scancel {job}")
    cluster.wait_until("scontrol delete reservation=now")
    return output


def test_newer_columns_are_queried_with_newer_protocol(slurm):
    licence = "(null)" if slurm.release == "24.11" else "lic:1"
    assert query_newer_columns(slurm) == ["n1:now", "n2:", "RUNNING", licence, "N/A", "(null)"]


def test_flurm_controller_provides_newer_columns():
    if reason := accounting_skip_reason("24.11"):
        pytest.skip(reason)
    with AccountingSandbox(Deployment("embedded", "sqlite", "flurm"), "24.11", ("Licenses=lic:5",)) as cluster:
        assert query_newer_columns(cluster) == ["n1:now", "n2:", "RUNNING", "lic:1", "N/A", "(null)"]
