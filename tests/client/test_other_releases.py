"""FLURM's commands at a real slurmctld of 24.11 and of 26.05, beside that release's own."""

from __future__ import annotations

import json

import pytest

from tests.accounting.office import Cast, Office, why_not
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

READS = (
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
    if reason := why_not(request.param):
        pytest.skip(reason)
    conf = ("Licenses=lic:5", "Prolog=/bin/true")
    with Office(Cast("slurmdbd", "mariadb", "slurmctld", "slurmd"), request.param, conf) as office:
        yield office


def ours(slurm, command: str, user: str = "alice") -> str:
    return slurm.does(f"flurm {command}", user, host=True).strip()


def test_they_submit_change_list_and_cancel(slurm):
    running = ours(slurm, "sbatch --parsable -L lic --wrap 'srun sleep 999'")
    held = ours(slurm, "sbatch --parsable -H -a 1-5%2 -c2 -t5 --wrap true")
    ours(slurm, f"scontrol update job={held} comment=changed timelimit=4")
    ours(slurm, "scontrol create reservation=later start=now+2days duration=60 nodes=n2 users=alice", "root")
    assert slurm.does(f"squeue -hj {held} -o '%k %l'") == "changed 4:00\n"
    slurm.until(f"sacct -nj {running}.0 | grep -q RUNNING && sacct -nj {held} | grep -q PENDING")
    for command in READS:
        theirs, own = slurm.tries(command, "alice"), slurm.tries(f"flurm {command}", "alice", host=True)
        assert (own.stdout, own.exit) == (theirs.stdout, theirs.exit), command
    assert {str(job["job_id"]) for job in json.loads(ours(slurm, "squeue --json"))["jobs"]} == {running, held}
    ours(slurm, f"scancel {running} {held}")
    slurm.until('[ -z "$(squeue -h)" ]')


def test_srun_runs_tasks_and_ends_with_them(slurm):
    done = slurm.tries("flurm srun -N2 sh -c 'echo $SLURM_PROCID; exit 3'", "alice", host=True)
    assert (sorted(done.stdout.split()), done.exit) == (["0", "1"], 3)


def test_a_shell_that_srun_starts_deals_its_tasks_in_blocks(slurm):
    inner = "flurm srun --overlap -n4 sh -c 'echo $SLURM_PROCID$SLURMD_NODENAME'"
    told = ours(slurm, "srun -N2 --exclusive -w n1,n2 env").splitlines()
    variables = " ".join(each for each in told if each.startswith("SLURM_DIST"))
    assert sorted(ours(slurm, f"salloc -N2 --exclusive -w n1,n2 env {variables} {inner}").split()) == [
        "0n1", "1n1", "2n2", "3n2",
    ]  # fmt: skip


def test_what_22_05_cannot_say_of_a_node_is_said_in_a_later_version(slurm):
    ours(slurm, "scontrol update nodename=n2 state=drain reason=test resumeafter=999 instanceid=i-7", "root")
    shown = slurm.does("scontrol show node n2; scontrol update nodename=n2 state=resume")
    assert "ResumeAfterTime=2" in shown and "InstanceId=i-7" in shown


def test_what_a_controller_is_too_old_for_is_not_taken_for_its_absence_or_another_key(slurm):
    done = slurm.tries("flurm scontrol update partition=debug exclusive=no", host=True)
    assert ("not supported" in done.stderr, done.exit) == ((True, 1) if slurm.release == "24.11" else (False, 0))


def columns_of_later_releases(office) -> list[str]:
    """What FLURM's sinfo and squeue show of a reserved node, and of a job with a licence."""
    office.does("scontrol create reservation=now start=now duration=30 nodes=n1 users=alice flags=ignore_jobs")
    job = office.does("sbatch --parsable --reservation=now -L lic --wrap 'sleep 999'", "alice").strip()
    office.until(f"squeue -hj {job} -t R | grep -q . && sinfo -hn n1 -o %i | grep -q now")
    asked = (
        "sinfo -hp debug -n n[1-2] -S N -o %N:%i",
        f"squeue -hj {job} -O state,licensesalloc,segmentsize,containerid",
    )
    shown = [word for command in asked for word in ours(office, command).split()]
    office.does(f"scancel {job}")
    office.until("scontrol delete reservation=now")
    return shown


def test_columns_that_22_05_lacks_are_asked_for_in_a_later_version_where_there_is_one(slurm):
    licence = "(null)" if slurm.release == "24.11" else "lic:1"
    assert columns_of_later_releases(slurm) == ["n1:now", "n2:", "RUNNING", licence, "N/A", "(null)"]


def test_flurm_tells_those_columns_too():
    if reason := why_not("24.11"):
        pytest.skip(reason)
    with Office(Cast("embedded", "sqlite", "flurm"), "24.11", ("Licenses=lic:5",)) as office:
        assert columns_of_later_releases(office) == ["n1:now", "n2:", "RUNNING", "lic:1", "N/A", "(null)"]
