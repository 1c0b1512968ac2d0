"""End-to-end tests of a single controller with embedded accounting."""

import json
import re
from datetime import datetime

import pytest

from tests.support.accounting.sandbox import AccountingSandbox, Deployment
from tests.support.slurm.flurm_cluster import spawn_daemon
from tests.support.transcripts import read_section
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm
CONFIG_OPTION = "--config /mnt/cluster/flurm.toml"
WORKLOAD_SCRIPT = """\
import os, time
held = bytearray(b"x") * ((30 + 40 * int(os.environ["SLURM_PROCID"])) << 20)
open(os.devnull, "wb").write(held)
while time.process_time() < 0.3: pass
open("began" + os.environ["SLURM_PROCID"], "w")
while not os.path.exists("go"): time.sleep(0.05)
"""


@pytest.fixture(scope="module")
def sandbox():
    conf = "JobCompType=jobcomp/filetxt", "JobCompLoc=/mnt/cluster/completed"
    with AccountingSandbox(Deployment("embedded", "sqlite", "flurm"), conf=conf) as instance:
        yield instance


@thorough_only
def test_documented_quickstart_works(sandbox):
    page = read_section("docs/administration/accounting.md", "Creating accounts and viewing usage")
    commands = "".join(re.findall(r"```sh\n(.*?)```", page, re.DOTALL))
    output = sandbox.check_output(f"set -e; export FLURM_CONF={CONFIG_OPTION.split()[1]}\n{commands}")
    assert re.search(r"wrap +physics +COMPLETED", output) and re.search(r"physics +root +root +[2-9] ", output), output


def test_task_usage_is_reported_by_sstat_and_sacct(sandbox):
    sandbox.write("/mnt/alice/work.py", WORKLOAD_SCRIPT, "alice")
    job = sandbox.check_output("sbatch --parsable -w n[1-2] --wrap 'srun python work.py'", "alice").strip()
    sandbox.wait_until("[ -e began0 -a -e began1 ]", user="alice")
    fields = "-o ntasks,maxrssnode,maxrsstask,maxrss,averss,maxdiskwrite -nP --noconvert"
    running = sandbox.check_output(f"sstat -j {job}.0 {fields}; touch go", "alice")
    sandbox.wait_until(f"sacct -nX -j {job} -o state | grep -q COMPLETED")
    for output in (running, sandbox.check_output(f"sacct -j {job}.0 {fields}")):
        *task_fields, peak, average, written = output.strip().split("|")
        assert task_fields == ["2", "n2", "1"] and written.startswith(("70.00M", "7340")), output
        assert 70 < int(peak) >> 20 < 90 and 50 < int(average) >> 20 < 70, output
    week = json.loads(sandbox.check_output("flurm stats --json", "alice"))["total"]
    assert (week["jobs"], week["completed"]) == (1, 1) and 0.6 <= week["cpu_used_s"] < 3
    assert re.search(r"total +1 +1 ", sandbox.check_output("flurm stats --user alice"))


@pytest.mark.keys("JobCompLoc")
def test_cancellation_appears_in_audit_trail_and_jobcomp_file(sandbox):
    job = sandbox.check_output("sbatch --parsable -H -J $'two\\nlines' --wrap true", "bob").strip()
    sandbox.check_output(f"scancel {job}", "bob")
    sandbox.check_output("scontrol reconfigure")
    trail = sandbox.check_output(f"flurm audit {CONFIG_OPTION} --since now-1hour --last 3")
    assert re.search(rf"bob +127.0.0.1 +cancel job +{job} +done.*\n.*root +127.0.0.1 +order +Reconfigure", trail), trail
    assert sandbox.try_run(f"flurm audit {CONFIG_OPTION}", "bob").exit == 1
    sandbox.wait_until(f"sacct -c -nP -j {job} -o uid,state | grep -qx '1002|CANCELLED'")
    assert f"JobId={job} UserId=bob(1002) GroupId=bob(1002) Name=two_lines JobS" in sandbox.read(
        "/mnt/cluster/completed"
    )


@thorough_only
def test_audit_trail_uses_client_time_zone(sandbox):
    sandbox.check_output("scontrol reconfigure")
    timestamp = sandbox.check_output(f"TZ=EAST-14 flurm audit {CONFIG_OPTION} --last 1").splitlines()[1].split()[0]
    (line,) = json.loads(sandbox.check_output(f"flurm audit {CONFIG_OPTION} --last 1 --json"))
    assert datetime.fromisoformat(f"{timestamp}+14:00") == datetime.fromisoformat(line["time"])


@thorough_only
@pytest.mark.parametrize("command", ["versions", "plan"])
def test_versions_and_plan_use_client_time_zone(sandbox, command):
    sandbox.check_output(
        "scontrol create reservation reservationname=z starttime=now+600 duration=5 nodecnt=1 users=root"
    )
    outputs = [sandbox.check_output(f"TZ={zone} flurm {command} {CONFIG_OPTION}") for zone in ("UTC0", "EAST-14")]
    sandbox.check_output("scontrol delete reservationname=z")
    west, east = (datetime.fromisoformat(re.search(r"\d{4}-\d\d-\d\d.\d\d:\d\d", output)[0]) for output in outputs)
    assert (east - west).total_seconds() == 14 * 3600


@thorough_only
def test_missing_archive_gives_readable_error(sandbox):
    stderr = sandbox.try_run("flurm sacctmgr -i archive load /mnt/none.gz").stderr
    assert "cannot read /mnt/none.gz: No such file or directory" in stderr


@thorough_only
@pytest.mark.parametrize("is_stopped", [False, pytest.param(True, marks=thorough_only)])
def test_backup_includes_accounts_and_history(sandbox, is_stopped):
    sandbox.check_output("sacctmgr -i add account a$RANDOM; scancel $(sbatch --parsable -p down --wrap true)")
    query = "sacct -aP -S now-1day -o jobid,state,account,maxrss; sacctmgr list assoc; sacctmgr list txn"
    before, steps = (
        sandbox.check_output(query),
        [f"flurm backup create {CONFIG_OPTION} b.tar.gz", f"flurm stop {CONFIG_OPTION}"],
    )
    sandbox.check_output(" && ".join(steps[::-1] if is_stopped else steps))
    sandbox.check_output(f"rm -r /mnt/cluster/flurm; flurm backup restore {CONFIG_OPTION} b.tar.gz")
    spawn_daemon(sandbox, "flurm")
    sandbox.wait_until("scontrol ping | grep -q UP")
    assert sandbox.check_output(query) == before


@thorough_only
@pytest.mark.parametrize("option", ["--requeue", "--no-requeue"])
def test_run_that_ended_after_backup_keeps_its_end_in_history(sandbox, option):
    job = sandbox.check_output(
        f"sbatch --parsable {option} --wrap 'srun true; until [ -e go ]; do sleep .1; done'"
    ).strip()
    sandbox.wait_until(f"sacct -nP -j {job}.0 -o state | grep -q COMPLETED")
    sandbox.check_output(f"flurm backup create {CONFIG_OPTION} b.tar.gz; touch go")
    sandbox.wait_until(f"sacct -nPX -j {job} -o state | grep -q COMPLETED")
    before = sandbox.check_output(query := f"sacct -DnP -j {job} -o jobid,state,end,exitcode")
    sandbox.check_output(
        f"flurm stop {CONFIG_OPTION}; flurm backup restore --force --hold {CONFIG_OPTION} b.tar.gz; rm go; sleep 1"
    )
    spawn_daemon(sandbox, "flurm")
    sandbox.wait_until(f"squeue -h -t pd,nf -j {job} | grep -q .")
    assert sandbox.check_output(query).startswith(before)
    sandbox.check_output(f"scancel {job} || true")


@thorough_only
def test_job_lost_by_restore_is_ended_in_history_and_id_is_not_reused(sandbox):
    sandbox.check_output(f"flurm backup create {CONFIG_OPTION} b.tar.gz")
    lost = sandbox.check_output("sbatch --parsable --wrap 'sleep 1000'").strip()
    sandbox.wait_until(f"sacct -nP -j {lost}.batch -o state | grep -q RUNNING")
    sandbox.check_output(f"flurm stop {CONFIG_OPTION}; flurm backup restore --force {CONFIG_OPTION} b.tar.gz")
    spawn_daemon(sandbox, "flurm")
    sandbox.wait_until(f"sacct -nPX -j {lost} -o state | grep -q CANCELLED")
    assert "RUNNING" not in sandbox.check_output(f"sacct -nP -j {lost} -o state")
    assert int(sandbox.check_output("sbatch --parsable --wait --wrap true")) == int(lost) + 1
