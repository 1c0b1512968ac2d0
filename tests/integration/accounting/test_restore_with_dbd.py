"""Tests of restoring a controller from a backup that is older than its accounting history."""

import pytest

from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.support.slurm.flurm_cluster import spawn_daemon
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

CONFIG = f"--config {CLUSTER_DIR}/flurm.toml"
SUBMIT = "sbatch -Q -o /dev/null --wrap 'sleep 600' --mem=10 -J"
RESERVE = "scontrol create res users=root flags=any_nodes start=now duration=60"
LIST_JOBS = "sacct -nPXD -S now-1hour -o jobname,state,timelimit"
LIST_OUTAGES = "sacctmgr -nP list event event=node format=end,nodename,reason | sed -n 's/^Unknown|//p'"
LIST_RESERVATIONS = (
    "sacctmgr -nP list reservation start=now-1hour end=now+1day format=name,end"
    " | awk -F'|' -v now=$(date +%FT%T) '$2 > now { print $1 }'"
)


def assert_eventually_prints(sandbox, command, *lines):
    """Wait until a command prints exactly `lines`, in any order."""
    expected = " ".join(sorted(lines))
    sandbox.try_run(
        f'for _ in $(seq 60); do [ "$({command} | sort | xargs)" = "{expected}" ] && break; sleep 0.2; done'
    )
    assert sorted(sandbox.check_output(command).splitlines()) == sorted(lines), sandbox.logs()


def stop_controller(sandbox):
    sandbox.check_output(f"flurm stop {CONFIG}", host=True)


def start_controller(sandbox):
    spawn_daemon(sandbox, "flurm")
    sandbox.wait_until("scontrol ping | grep -q UP")


@thorough_only
@pytest.mark.parametrize(
    ("backend", "release", "is_dbd_down"),
    [
        ("flurmdbd", "22.05", False),
        ("flurmdbd", "22.05", True),
        ("slurmdbd", "22.05", False),
        ("slurmdbd", "26.05", False),
    ],
)
def test_changes_undone_by_restore_are_ended_in_history(backend, release, is_dbd_down):
    if reason := accounting_skip_reason(release):
        pytest.skip(reason)
    deployment = Deployment(backend, "sqlite" if backend == "flurmdbd" else "mariadb", "flurm")
    with AccountingSandbox(deployment, release, ("Licenses=seat:9",), nodes=("n1", "n2", "n3")) as sandbox:
        sandbox.check_output(f"{SUBMIT} stays -w n1; {SUBMIT} held -H; {RESERVE} reservation=kept licenses=seat:1")
        sandbox.check_output(
            f"{RESERVE} reservation=deleted licenses=seat:1; scontrol update node=n4 state=down reason=none"
        )
        sandbox.check_output("scontrol update node=n2 state=drain reason=before")
        assert_eventually_prints(sandbox, LIST_JOBS.replace("-S now-1hour", "-j 70000"), "stays|RUNNING|00:10:00")
        sandbox.check_output(f"flurm backup create {CONFIG} /mnt/root/backup", host=True)
        sandbox.check_output(
            "sleep 1; scontrol update node=n2 state=resume; scontrol update node=n3 state=drain reason=since"
        )
        sandbox.check_output(f"scontrol delete reservation=deleted; {RESERVE} reservation=made licenses=seat:1")
        sandbox.check_output(f"{RESERVE} reservation=ahead licenses=seat:1 start=now+2hours")
        sandbox.check_output(f"scontrol release 70001; {SUBMIT} later; {SUBMIT} waits -p down -t 5")
        sandbox.check_output("scontrol update job=70000 timelimit=20; scontrol suspend 70000")
        after_backup = "held|RUNNING|00:10:00", "later|RUNNING|00:10:00", "waits|PENDING|00:05:00"
        assert_eventually_prints(sandbox, LIST_JOBS, "stays|SUSPENDED|00:20:00", *after_backup)
        if is_dbd_down:
            sandbox.check_output(f"kill $(cat {CLUSTER_DIR}/dbd.pid); while sacctmgr -n list tres; do sleep 0.1; done")
        sandbox.check_output(f"{SUBMIT} last -p down -t 5; sleep 1")
        stop_controller(sandbox)
        sandbox.check_output(f"flurm backup restore --force {CONFIG} /mnt/root/backup", host=True)
        start_controller(sandbox)
        sandbox.check_output(f"{SUBMIT} new -p down -t 5")
        if is_dbd_down:
            sandbox.check_output("sleep 1")
            stop_controller(sandbox)
            start_controller(sandbox)
            sandbox.start_dbd(backend)
        held = "held|CANCELLED|00:10:00" if backend == "flurmdbd" else "held|RUNNING|00:10:00"
        undone = held, "later|CANCELLED|00:10:00", "waits|CANCELLED|00:05:00"
        assert_eventually_prints(
            sandbox, LIST_JOBS, "stays|RUNNING|00:10:00", "last|CANCELLED|00:05:00", "new|PENDING|00:05:00", *undone
        )
        assert_eventually_prints(sandbox, LIST_OUTAGES, "n2|before", "n4|none")
        assert_eventually_prints(sandbox, LIST_RESERVATIONS, "deleted", "kept")
        sandbox.check_output("scontrol release 70001")
        runs = ["CANCELLED", "RUNNING"] if backend == "flurmdbd" else ["RUNNING"]
        assert_eventually_prints(sandbox, "sacct -nPXD -j 70001 -o state", *runs)


@thorough_only
@pytest.mark.parametrize(("backend", "nodes"), [("flurmdbd", "slurmd"), ("embedded", "flurmd")])
def test_job_restarted_right_after_restore_has_both_runs(backend, nodes):
    """The first run ignores SIGTERM, so it ends only after its node has contacted the restored controller."""
    if reason := accounting_skip_reason("22.05"):
        pytest.skip(reason)
    with AccountingSandbox(Deployment(backend, "sqlite", "flurm", nodes)) as sandbox:
        submit = SUBMIT.replace("sleep", 'trap "" TERM; echo run >> /mnt/root/runs; sleep')
        sandbox.check_output(f"{submit} twice -w n1 --begin=now+10")
        sandbox.check_output(f"flurm backup create {CONFIG} /mnt/root/backup", host=True)
        sandbox.wait_until(f"{LIST_JOBS} | grep -q RUNNING && test -s /mnt/root/runs")
        stop_controller(sandbox)
        sandbox.check_output(f"flurm backup restore --force {CONFIG} /mnt/root/backup", host=True)
        start_controller(sandbox)
        sandbox.wait_until("[ $(wc -l < /mnt/root/runs) = 2 ]")
        assert_eventually_prints(sandbox, LIST_JOBS, "twice|CANCELLED|00:10:00", "twice|RUNNING|00:10:00")


@thorough_only
@pytest.mark.parametrize("backend", ["flurmdbd", "slurmdbd"])
def test_array_tasks_and_hetjob_components_revert_to_backup(backend):
    if reason := accounting_skip_reason("22.05"):
        pytest.skip(reason)
    query = "sacct -nPXD -S now-1hour -o jobid,state"
    deployment = Deployment(backend, "sqlite" if backend == "flurmdbd" else "mariadb", "flurm")
    components = "-J parts --mem=10 : -J parts --mem=10"
    with AccountingSandbox(deployment, nodes=("n1", "n2", "n3", "n4")) as sandbox:
        sandbox.check_output(f"{SUBMIT} tasks -a 1-4%1")
        sandbox.wait_until("squeue -ht R | grep -q tasks")  # A task is assigned a job ID when it starts.
        sandbox.check_output(f"sbatch -Q -H -o /dev/null {components} --wrap 'sleep 600'")
        sandbox.check_output(f"flurm backup create {CONFIG} /mnt/root/backup", host=True)
        sandbox.check_output("sleep 1; scontrol update job=70000 arraytaskthrottle=2; scancel 70000_4")
        sandbox.wait_until("[ $(squeue -ht R | grep -c tasks) = 2 ]")
        sandbox.check_output(f"{SUBMIT} more -a 1-3%1")
        sandbox.wait_until("squeue -ht R | grep -q more")
        sandbox.check_output(f"sbatch -Q -o /dev/null {components} --wrap 'sleep 600'")
        sandbox.wait_until(f"[ $({query} | grep -c RUNNING) = 5 ]")
        stop_controller(sandbox)
        sandbox.check_output(f"flurm backup restore --force {CONFIG} /mnt/root/backup", host=True)
        start_controller(sandbox)
        undone = [f"{job_id}|CANCELLED" for job_id in ("70000_2", "70005_1", "70007+0", "70007+1")]
        assert_eventually_prints(sandbox, query, "70000_1|RUNNING", *undone)
        assert_eventually_prints(sandbox, "sacct -nPX -j 70005 -o state", "CANCELLED", "CANCELLED")
        sandbox.check_output("scontrol update job=70000 arraytaskthrottle=4; scontrol release 70002")
        running = [f"{job_id}|RUNNING" for job_id in ("70000_1", "70000_2", "70000_3", "70000_4", "70002+0", "70002+1")]
        assert_eventually_prints(sandbox, query, *running, *undone)
