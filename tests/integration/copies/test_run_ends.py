"""The output and files of runs that are stopped, cut short or completed, on joined machines with default settings."""

import pytest

from tests.support.hosts import loop_disk
from tests.support.hosts.network import needs_hosts
from tests.thorough import in_lab, thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(900)]
TRAIN = """
import signal, sys, time
stops = []
for number in (signal.SIGTERM, signal.SIGUSR1):
    signal.signal(number, lambda number, _: stops.append(signal.Signals(number).name))
print("ready", flush=True)
while not stops:
    time.sleep(0.05)
time.sleep(0.5)
open("checkpoint.pt", "w").write("weights")
print("saved after", *stops, flush=True)
"""


def pause(lab, project, options, script):
    """Return a paused job and its output."""
    project.write("train.py", TRAIN)
    project.write("job.sh", f"#!/bin/bash\n{script}")
    job = project.submit(f"--sync {options} job.sh")
    lab.wait_for(f"flurm logs {job}", "ready")
    project.check(f"flurm pause {job}")
    lab.wait_for(f"flurm squeue -h -j {job} -o %T", "PENDING")
    return job, project.check(f"flurm logs {job}")


@in_lab("docs/user-guide/long-runs.md")
def test_paused_step_saves_and_its_script_goes_no_further(lab, project):
    job, output = pause(lab, project, "", "trap 'echo cleaned' EXIT\nsrun python train.py | tee log\necho later")
    assert "saved after SIGTERM\n" in output and "cleaned" in output
    assert "later" not in output and "error" not in output
    for text in (output, project.check(f"flurm why {job}")):
        assert "the run saved checkpoint.pt and stopped" in text


@pytest.mark.parametrize(
    ("option", "script"),
    [
        ("USR1", "srun python train.py"),
        ("B:USR1", "trap 'kill -USR1 $!; wait' USR1\npython train.py &\nwait"),
    ],
)
def test_pause_sends_the_signal_that_a_job_has_asked_for(lab, project, option, script):
    _, output = pause(lab, project, f"--signal {option}", script)
    assert "saved after SIGUSR1\n" in output and "the run saved checkpoint.pt" in output


def test_shell_with_job_control_does_not_see_a_freeze(lab, project):
    study = """
        import sqlite3, time
        database = sqlite3.connect("study.db", isolation_level=None)
        database.execute("CREATE TABLE trials (n)")
        for _ in range(400):
            database.execute("INSERT INTO trials VALUES (1)")
            time.sleep(0.1)
    """
    project.write("study.py", study)
    project.write("job.sh", "for _ in 1 2 3 4 5; do bash -c 'set -m; sleep 40; echo $?' & done; python study.py; wait")
    assert project.check("flurm run --sync bash job.sh").split() == ["0"] * 5


def test_output_of_each_run_stays_readable_when_nodes_change_position(lab, project):
    project.write("job.sh", "srun touch file; echo run $SLURM_RESTART_COUNT on $SLURMD_NODENAME; sleep 600")
    job = project.submit("--sync --nodes 2 --exclude node1 sh job.sh")
    lab.wait_for(f"flurm logs {job}", "run on node2")
    project.check(f"flurm pause {job}")
    lab.wait_for(f"flurm squeue -h -j {job} -o %T", "PENDING")
    project.check(f"flurm scontrol update JobId={job} ExcNodeList=node3; flurm continue {job}")
    lab.wait_for(f"flurm logs {job}", "run 1 on node1")
    assert "run on node2" in project.check(f"flurm logs {job}")


@in_lab("docs/user-guide/copies.md")
def test_readers_get_the_save_before_one_that_was_cut(lab, project):
    script = """
        mkdir out; cd out
        for step in 1 2; do mkdir ckpt-$step; head -c 1M /dev/zero > ckpt-$step/model.pt; done
        mkdir ckpt-3; exec 3> ckpt-3/model.pt; head -c 100K /dev/zero >&3; echo crashing > train.log; kill -KILL $$
    """
    project.write("job.sh", script)
    job = project.submit("--sync sh job.sh")
    project.run(f"flurm wait {job}")
    output = project.check(f"flurm run --from {job}:out --now ls out 2>&1")
    assert "ended while it was saving out/ckpt-3" in output
    assert [line for line in output.splitlines() if line.startswith("ckpt")] == ["ckpt-1", "ckpt-2"]
    assert "ended while it was saving out/ckpt-3" in project.check(f"flurm cp {job}:out . 2>&1")
    assert project.check("cat out/train.log") == "crashing\n"


def test_completed_job_is_on_the_disk_of_its_node(lab, project):
    loop_disk.create(node := lab.node("node1"))
    job = project.submit("--sync --nodelist node1 'head -c 30M /dev/urandom > model; sha256sum model'")
    project.check(f"flurm wait {job}")
    loop_disk.fail(node)
    lab.power_off("node1")
    lab.power_on(before_start=loop_disk.ATTACH)
    assert node.check(f"cd flurm-jobs/job-{job}-*; sha256sum --check slurm-{job}.out", "alice") == "model: OK\n"
    assert "restarted" not in project.check(f"flurm cp {job}:model . 2>&1")
    lab.power_off("node1")


def test_job_whose_files_cannot_be_synced_fails(lab, project):
    loop_disk.create(node := lab.node("node1"))
    script = "echo weights > model; echo ready; until [ -e /tmp/go ]; do sleep 0.1; done"
    job = project.submit(f"--sync --nodelist node1 --output /tmp/job.out '{script}'")
    lab.wait_for(f"flurm logs {job}", "ready")
    loop_disk.fail(node)
    node.check("touch /tmp/go")
    assert project.run(f"flurm wait {job}").stdout == f"{job} FAILED 74\n"
    why = project.check(f"flurm why {job}")
    assert "cannot write the job's files to the disk of node1" in why and "Exit code 74" in why
    lab.power_off("node1")
