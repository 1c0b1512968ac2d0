"""Pauses, drains and the names of jobs, from a laptop, on three machines that share no files."""

import json
import re

import pytest

from tests.support.hosts import laptop_lab, rebooting_lab
from tests.support.hosts.laptop import USER, needs_firewall
from tests.support.hosts.network import needs_hosts
from tests.support.hosts.rebooting_lab import wait_for
from tests.support.transcripts import ROOT, read_section
from tests.thorough import in_lab, thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, pytest.mark.timeout(600)]
lab, laptop, project = rebooting_lab.lab, rebooting_lab.laptop, laptop_lab.project

COUNT = """
step=$(cat step 2> /dev/null || echo 0)
trap 'sleep 3; echo $((step + 1)) > step; exit 0' TERM
echo "starts at $step on $(hostname)"
while :; do sleep 0.1; done
"""


def start_counting(project, options):
    """Submit a job whose shell dies of the signal, while its program takes three seconds to save."""
    project.write("count.sh", COUNT)
    job = project.submit(f"{options} 'sh count.sh; echo done'")
    node = wait_for(project.host, f"flurm logs {job}", "starts at 0", USER).split()[-1]
    return job, node


def test_paused_job_saves_and_continues_on_its_own_node(project):
    job, node = start_counting(project, "-J counter")
    assert json.loads(project.check("flurm pause --json counter")) == {"jobs": [job]}
    wait_for(project.host, "flurm queue", "(paused)", USER)
    project.check("flurm continue counter")
    output = wait_for(project.host, f"flurm logs {job}", f"starts at 1 on {node}", USER)
    assert "restored" not in output and f"Run 1 on {node}: paused" in project.check("flurm why counter")
    assert f"JOB {job} ON {node} PAUSED AT" in output and "CANCELLED" not in output
    project.check("flurm cancel counter")


@in_lab("README.md#pausing-a-run")
def test_run_in_the_readme_continues_on_another_machine(lab, project) -> None:
    section = read_section("README.md", "Pausing a run")
    submit, pause, drain, resume, logs = re.findall(r"(?m)^\w+@\w+[#$] (.*)", section)
    before, after = section.split(f"{logs}\n")[1].split("```")[0].split("...\n")
    project.write("train.py", (ROOT / "examples/resume/train.py").read_text())
    project.check(submit)
    wait_for(project.host, logs, before, USER)
    project.check(pause)
    wait_for(project.host, "flurm queue", "(paused)", USER)
    lab.hosts["gpu2"].check(drain)
    try:
        project.check(resume)
        wait_for(project.host, logs, after, USER)
    finally:
        project.run("flurm cancel long")
        lab.first.check("flurm resume gpu1")


def test_other_users_can_neither_pause_nor_drain(lab, project):
    job, node = start_counting(project, "")
    assert "belongs to another user" in lab.first.run(f"flurm pause {job}", "bob").stderr
    assert "permission denied" in lab.first.run(f"flurm drain {node} --move", "alice").stderr
    assert "permission denied" in project.run(f"flurm drain {node}").stderr
    assert project.check(f"flurm squeue -h -j {job} -o %T; flurm cancel {job}") == "RUNNING\n"


def test_reboot_is_refused_without_a_service_and_if_it_ends_the_majority(lab):
    assert "no enabled systemd service starts FLURM on gpu3" in lab.first.run("flurm drain gpu3 --reboot").stderr
    assert "no majority of controllers" in lab.first.run("flurm drain 'gpu[2-3]' --reboot").stderr
    assert "DRAIN" not in lab.first.check("flurm nodes list")


def test_drain_lists_the_job_that_it_may_not_move(lab, project):
    project.check('until [ -z "$(flurm squeue -h -t completing)" ]; do sleep 1; done')  # A cancelled job still saves.
    job, node = start_counting(project, "")
    (awaited,) = json.loads(lab.first.check(f"flurm drain {node} --move --json; flurm resume {node}"))["jobs"]
    assert (awaited["job"], awaited["user"], awaited["is_stopping"]) == (job, "alice", False)
    project.check(f"flurm cancel {job}")


def test_only_an_administrator_drains_and_resumes_from_a_laptop(lab, project):
    def set_level(level):
        lab.first.check(f"flurm sacctmgr -i modify user alice set AdminLevel={level}")

    project.check(f"flurm cancel {project.submit('--hold true')}")  # The first job makes alice known to accounting.
    lab.first.check("flurm drain gpu2")
    set_level("Operator")
    for command in ("drain gpu3", "resume gpu2"):
        assert "permission denied" in project.run(f"flurm {command}").stderr
    set_level("Admin")
    project.check("flurm drain gpu3; flurm resume gpu2")
    assert project.check("flurm sinfo -h -t drain -o %N") == "gpu3\n"
    other_change = project.run("flurm scontrol update node=gpu3 state=resume weight=7")
    assert "not available from outside" in other_change.stderr
    project.check("""python -c 'import flurm; flurm.resume("gpu3")'""")
    assert project.check("flurm sinfo -h -t drain -o %N") == ""
    set_level("None")


def test_name_means_the_latest_job_unless_that_could_destroy_the_wrong_one(lab, project):
    first, second = (project.submit(f"-J twin --hold echo {word}") for word in ("first", "second"))
    assert json.loads(project.check("flurm show --json twin"))[0]["job_id"] == int(second)
    for command in ("cancel", "pause", "clean"):
        assert f"such as {first}, {second}" in project.run(f"flurm {command} twin").stderr
    assert "ValueError: several" in project.run("""python -c 'import flurm; flurm.cancel("twin")'""").stderr
    assert "`flurm scontrol release" in json.loads(project.check("flurm why --json twin"))[0]["explanation"]
    assert "you have no job named 'twin'" in lab.first.run("flurm show twin", "bob").stderr
    assert project.run("flurm wait --timeout 1s twin").exit == 124
    project.check(f"flurm cancel {first}; flurm scontrol release {second}; flurm wait twin; flurm cp twin:train.py got")
    assert project.check("flurm logs twin") == "second\n"
    listed = json.loads(project.check("flurm history --json --name twin"))
    assert [job["job_id"] for job in listed] == [int(first), int(second)]
    code = 'import flurm; job = flurm.job("twin"); print(job, *(f"{f.name} {f.kind}" for f in job.ls("*.py")))'
    assert project.check(f"python -c '{code}'") == f"{second} train.py file\n"
    assert "ValueError: you have no job" in project.run("""python -c 'import flurm; flurm.job("twim")'""").stderr
    assert "no job named 'twim'" in project.run("flurm logs twim").stderr


def test_results_show_the_latest_retry_in_the_row_of_its_task(project):
    project.write("run.sh", "test $SLURM_ARRAY_JOB_ID -ge $(($(cat first) + $1)) && echo '{\"ok\": 1}' > metrics.json")
    project.check(f"echo $(({project.submit('true')} + 1)) > first")
    job = json.loads(project.check("flurm sweep --json --grid later=0,3 sh run.sh {later}"))["job_id"]
    retries = [job]
    for _ in range(2):
        project.run(f"flurm wait {retries[-1]}")
        retries.append(project.check(f"flurm retry --parsable {retries[-1]}").strip())
    project.check(f"flurm wait {retries[-1]}")
    assert project.check(f"flurm results --csv {job}").split()[1:] == [
        f"{job}_1,0,COMPLETED,1,",
        f"{retries[-1]}_2,3,COMPLETED,1,",
    ]
    assert f"RetryOf={job}_2 RetriedBy={retries[2]}_2" in project.check(f"flurm show {retries[1]}_2")
