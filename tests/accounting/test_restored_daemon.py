"""A controller comes out of a backup, and whoever keeps its accounts has seen what has happened since."""

import pytest

from tests.accounting.office import Cast, Office, why_not
from tests.slurm.flurm_cluster import spawn
from tests.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

CONFIG = f"--config {CLUSTER_DIR}/flurm.toml"
JOB = "sbatch -Q -o /dev/null --wrap 'sleep 600' --mem=10 -J"
RESERVE = "scontrol create res users=root flags=any_nodes start=now duration=60"
JOBS = "sacct -nPXD -S now-1hour -o jobname,state,timelimit"
AWAY = "sacctmgr -nP list event event=node format=end,nodename,reason | sed -n 's/^Unknown|//p'"
RESERVED = (
    "sacctmgr -nP list reservation start=now-1hour end=now+1day format=name,end"
    " | awk -F'|' -v now=$(date +%FT%T) '$2 > now { print $1 }'"
)


def shows(office, command, *lines):
    wanted = " ".join(sorted(lines))
    office.tries(f'for _ in $(seq 60); do [ "$({command} | sort | xargs)" = "{wanted}" ] && break; sleep 0.2; done')
    assert sorted(office.does(command).splitlines()) == sorted(lines), office.logs()


def stop_controller(office):
    office.does(f"flurm stop {CONFIG}", host=True)


def start_controller(office):
    spawn(office, "flurm")
    office.until("scontrol ping | grep -q UP")


@thorough_only
@pytest.mark.parametrize(
    ("keeper", "release", "is_away"),
    [
        ("flurmdbd", "22.05", False),
        ("flurmdbd", "22.05", True),
        ("slurmdbd", "22.05", False),
        ("slurmdbd", "26.05", False),
    ],
)
def test_what_the_restore_undoes_ends_in_the_history(keeper, release, is_away):
    if reason := why_not(release):
        pytest.skip(reason)
    cast = Cast(keeper, "sqlite" if keeper == "flurmdbd" else "mariadb", "flurm")
    with Office(cast, release, ("Licenses=seat:9",), nodes=("n1", "n2", "n3")) as office:
        office.does(f"{JOB} stays -w n1; {JOB} held -H; {RESERVE} reservation=kept licenses=seat:1")
        office.does(f"{RESERVE} reservation=deleted licenses=seat:1; scontrol update node=n4 state=down reason=none")
        office.does("scontrol update node=n2 state=drain reason=before")
        shows(office, JOBS.replace("-S now-1hour", "-j 70000"), "stays|RUNNING|00:10:00")
        office.does(f"flurm backup create {CONFIG} /mnt/root/backup", host=True)
        office.does("sleep 1; scontrol update node=n2 state=resume; scontrol update node=n3 state=drain reason=since")
        office.does(f"scontrol delete reservation=deleted; {RESERVE} reservation=made licenses=seat:1")
        office.does(f"{RESERVE} reservation=ahead licenses=seat:1 start=now+2hours")
        office.does(f"scontrol release 70001; {JOB} later; {JOB} waits -p down -t 5")
        office.does("scontrol update job=70000 timelimit=20; scontrol suspend 70000")
        since = "held|RUNNING|00:10:00", "later|RUNNING|00:10:00", "waits|PENDING|00:05:00"
        shows(office, JOBS, "stays|SUSPENDED|00:20:00", *since)
        if is_away:
            office.does(f"kill $(cat {CLUSTER_DIR}/dbd.pid); while sacctmgr -n list tres; do sleep 0.1; done")
        office.does(f"{JOB} last -p down -t 5; sleep 1")
        stop_controller(office)
        office.does(f"flurm backup restore --force {CONFIG} /mnt/root/backup", host=True)
        start_controller(office)
        office.does(f"{JOB} new -p down -t 5")
        if is_away:
            office.does("sleep 1")
            stop_controller(office)
            start_controller(office)
            office.start_keeper(keeper)
        held = "held|CANCELLED|00:10:00" if keeper == "flurmdbd" else "held|RUNNING|00:10:00"
        undone = held, "later|CANCELLED|00:10:00", "waits|CANCELLED|00:05:00"
        shows(office, JOBS, "stays|RUNNING|00:10:00", "last|CANCELLED|00:05:00", "new|PENDING|00:05:00", *undone)
        shows(office, AWAY, "n2|before", "n4|none")
        shows(office, RESERVED, "deleted", "kept")
        office.does("scontrol release 70001")
        runs = ["CANCELLED", "RUNNING"] if keeper == "flurmdbd" else ["RUNNING"]
        shows(office, "sacct -nPXD -j 70001 -o state", *runs)


@thorough_only
@pytest.mark.parametrize("keeper", ["flurmdbd", "embedded"])
def test_a_job_that_starts_again_at_once_has_both_runs(keeper):
    if reason := why_not("22.05"):
        pytest.skip(reason)
    with Office(Cast(keeper, "sqlite", "flurm")) as office:
        office.does(f"{JOB} twice --begin=now+10; flurm backup create {CONFIG} /mnt/root/backup", host=True)
        office.until(f"{JOBS} | grep -q RUNNING")
        stop_controller(office)
        office.does(f"flurm backup restore --force {CONFIG} /mnt/root/backup", host=True)
        start_controller(office)
        shows(office, JOBS, "twice|CANCELLED|00:10:00", "twice|RUNNING|00:10:00")


@thorough_only
@pytest.mark.parametrize("keeper", ["flurmdbd", "slurmdbd"])
def test_tasks_of_arrays_and_parts_of_jobs_are_as_in_the_backup(keeper):
    if reason := why_not("22.05"):
        pytest.skip(reason)
    told = "sacct -nPXD -S now-1hour -o jobid,state"
    cast = Cast(keeper, "sqlite" if keeper == "flurmdbd" else "mariadb", "flurm")
    parts = "-J parts --mem=10 : -J parts --mem=10"
    with Office(cast, nodes=("n1", "n2", "n3", "n4")) as office:
        office.does(f"{JOB} tasks -a 1-4%1")
        office.until("squeue -ht R | grep -q tasks")  # a task takes an id when it starts
        office.does(f"sbatch -Q -H -o /dev/null {parts} --wrap 'sleep 600'")
        office.does(f"flurm backup create {CONFIG} /mnt/root/backup", host=True)
        office.does("sleep 1; scontrol update job=70000 arraytaskthrottle=2; scancel 70000_4")
        office.until("[ $(squeue -ht R | grep -c tasks) = 2 ]")
        office.does(f"{JOB} more -a 1-3%1")
        office.until("squeue -ht R | grep -q more")
        office.does(f"sbatch -Q -o /dev/null {parts} --wrap 'sleep 600'")
        office.until(f"[ $({told} | grep -c RUNNING) = 5 ]")
        stop_controller(office)
        office.does(f"flurm backup restore --force {CONFIG} /mnt/root/backup", host=True)
        start_controller(office)
        undone = [f"{each}|CANCELLED" for each in ("70000_2", "70005_1", "70007+0", "70007+1")]
        shows(office, told, "70000_1|RUNNING", *undone)
        shows(office, "sacct -nPX -j 70005 -o state", "CANCELLED", "CANCELLED")
        office.does("scontrol update job=70000 arraytaskthrottle=4; scontrol release 70002")
        again = [f"{each}|RUNNING" for each in ("70000_1", "70000_2", "70000_3", "70000_4", "70002+0", "70002+1")]
        shows(office, told, *again, *undone)
