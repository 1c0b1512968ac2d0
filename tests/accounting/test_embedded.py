"""One controller that keeps its own accounts, as users and administrators meet it."""

import json
import re
from datetime import datetime

import pytest

from tests.accounting.office import REPO, Cast, Office
from tests.slurm.flurm_cluster import spawn
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm
ITS = "--config /mnt/cluster/flurm.toml"
WORK = """\
import os, time
held = bytearray(b"x") * ((30 + 40 * int(os.environ["SLURM_PROCID"])) << 20)
open(os.devnull, "wb").write(held)
while time.process_time() < 0.3: pass
open("began" + os.environ["SLURM_PROCID"], "w")
while not os.path.exists("go"): time.sleep(0.05)
"""


@pytest.fixture(scope="module")
def office():
    conf = "JobCompType=jobcomp/filetxt", "JobCompLoc=/mnt/cluster/completed"
    with Office(Cast("embedded", "sqlite", "flurm"), conf=conf) as made:
        yield made


@thorough_only
def test_the_first_ten_minutes_go_as_written(office):
    page = (REPO / "docs/administration/accounting.md").read_text()
    commands = "".join(re.findall(r"```sh\n(.*?)```", page, re.DOTALL))
    printed = office.does(f"set -e; export FLURM_CONF={ITS.split()[1]}\n{commands}")
    assert re.search(r"wrap +physics +COMPLETED", printed) and re.search(r"physics +root +root +[2-9] ", printed), (
        printed
    )


def test_each_task_is_measured_while_it_runs_and_when_it_has_ended(office):
    office.write("/mnt/alice/work.py", WORK, "alice")
    job = office.does("sbatch --parsable -w n[1-2] --wrap 'srun python work.py'", "alice").strip()
    office.until("[ -e began0 -a -e began1 ]", user="alice")
    fields = "-o ntasks,maxrssnode,maxrsstask,maxrss,averss,maxdiskwrite -nP --noconvert"
    running = office.does(f"sstat -j {job}.0 {fields}; touch go", "alice")
    office.until(f"sacct -nX -j {job} -o state | grep -q COMPLETED")
    for told in (running, office.does(f"sacct -j {job}.0 {fields}")):
        *where, most, average, written = told.strip().split("|")
        assert where == ["2", "n2", "1"] and written.startswith(("70.00M", "7340")), told
        assert 70 < int(most) >> 20 < 90 and 50 < int(average) >> 20 < 70, told
    week = json.loads(office.does("flurm stats --json", "alice"))["total"]
    assert (week["jobs"], week["completed"]) == (1, 1) and 0.6 <= week["cpu_used_s"] < 3
    assert re.search(r"total +1 +1 ", office.does("flurm stats --user alice"))


@pytest.mark.keys("JobCompLoc")
def test_who_has_cancelled_a_job_stands_in_the_audit_trail_and_its_end_in_the_file(office):
    job = office.does("sbatch --parsable -H -J $'two\\nlines' --wrap true", "bob").strip()
    office.does(f"scancel {job}", "bob")
    office.does("scontrol reconfigure")
    trail = office.does(f"flurm audit {ITS} --since now-1hour --last 3")
    assert re.search(rf"bob +127.0.0.1 +cancel job +{job} +done.*\n.*root +127.0.0.1 +order +Reconfigure", trail), trail
    assert office.tries(f"flurm audit {ITS}", "bob").exit == 1
    office.until(f"sacct -c -nP -j {job} -o uid,state | grep -qx '1002|CANCELLED'")
    assert f"JobId={job} UserId=bob(1002) GroupId=bob(1002) Name=two_lines JobS" in office.read(
        "/mnt/cluster/completed"
    )


@thorough_only
def test_the_audit_trail_is_shown_in_the_zone_of_who_asks(office):
    office.does("scontrol reconfigure")
    shown = office.does(f"TZ=EAST-14 flurm audit {ITS} --last 1").splitlines()[1].split()[0]
    (line,) = json.loads(office.does(f"flurm audit {ITS} --last 1 --json"))
    assert datetime.fromisoformat(f"{shown}+14:00") == datetime.fromisoformat(line["time"])


@thorough_only
@pytest.mark.parametrize("command", ["versions", "plan"])
def test_other_times_are_shown_in_the_zone_of_who_asks_too(office, command):
    office.does("scontrol create reservation reservationname=z starttime=now+600 duration=5 nodecnt=1 users=root")
    said = [office.does(f"TZ={zone} flurm {command} {ITS}") for zone in ("UTC0", "EAST-14")]
    office.does("scontrol delete reservationname=z")
    west, east = (datetime.fromisoformat(re.search(r"\d{4}-\d\d-\d\d.\d\d:\d\d", each)[0]) for each in said)
    assert (east - west).total_seconds() == 14 * 3600


@thorough_only
def test_an_archive_that_is_missing_is_told_in_words(office):
    said = office.tries("flurm sacctmgr -i archive load /mnt/none.gz").stderr
    assert "cannot read /mnt/none.gz: No such file or directory" in said


@thorough_only
@pytest.mark.parametrize("is_stopped", [False, pytest.param(True, marks=thorough_only)])
def test_a_backup_holds_accounts_and_history(office, is_stopped):
    office.does("sacctmgr -i add account a$RANDOM; scancel $(sbatch --parsable -p down --wrap true)")
    look = "sacct -aP -S now-1day -o jobid,state,account,maxrss; sacctmgr list assoc; sacctmgr list txn"
    before, steps = office.does(look), [f"flurm backup create {ITS} b.tar.gz", f"flurm stop {ITS}"]
    office.does(" && ".join(steps[::-1] if is_stopped else steps))
    office.does(f"rm -r /mnt/cluster/flurm; flurm backup restore {ITS} b.tar.gz")
    spawn(office, "flurm")
    office.until("scontrol ping | grep -q UP")
    assert office.does(look) == before


@thorough_only
@pytest.mark.parametrize("option", ["--requeue", "--no-requeue"])
def test_a_run_that_has_ended_since_the_backup_keeps_its_end_in_the_history(office, option):
    job = office.does(f"sbatch --parsable {option} --wrap 'srun true; until [ -e go ]; do sleep .1; done'").strip()
    office.until(f"sacct -nP -j {job}.0 -o state | grep -q COMPLETED")
    office.does(f"flurm backup create {ITS} b.tar.gz; touch go")
    office.until(f"sacct -nPX -j {job} -o state | grep -q COMPLETED")
    before = office.does(look := f"sacct -DnP -j {job} -o jobid,state,end,exitcode")
    office.does(f"flurm stop {ITS}; flurm backup restore --force --hold {ITS} b.tar.gz; rm go; sleep 1")
    spawn(office, "flurm")
    office.until(f"squeue -h -t pd,nf -j {job} | grep -q .")
    assert office.does(look).startswith(before)
    office.does(f"scancel {job} || true")


@thorough_only
def test_a_job_that_a_restore_has_lost_ends_in_the_history_and_keeps_its_id(office):
    office.does(f"flurm backup create {ITS} b.tar.gz")
    lost = office.does("sbatch --parsable --wrap 'sleep 1000'").strip()
    office.until(f"sacct -nP -j {lost}.batch -o state | grep -q RUNNING")
    office.does(f"flurm stop {ITS}; flurm backup restore --force {ITS} b.tar.gz")
    spawn(office, "flurm")
    office.until(f"sacct -nPX -j {lost} -o state | grep -q CANCELLED")
    assert "RUNNING" not in office.does(f"sacct -nP -j {lost} -o state")
    assert int(office.does("sbatch --parsable --wait --wrap true")) == int(lost) + 1
