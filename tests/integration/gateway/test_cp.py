"""`flurm cp` on a joined cluster with default settings whose hosts share no files."""

import re

import pytest

from flurm.trees.rows import PAGE_BYTES
from tests.support.hosts import laptop_lab
from tests.support.hosts.laptop import USER, needs_firewall
from tests.support.hosts.network import TIMEOUT_S, needs_hosts
from tests.support.hosts.project import Project
from tests.support.hosts.three_nodes import STORE
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, pytest.mark.timeout(600)]

ASK_NODE = """
import sys
from flurm.client import job_monitor
from flurm.client.connection import client_from_config
from flurm.client.cp.places import ClientNodes, Place
from flurm.trees.messages import Find
controller = client_from_config()
(job,) = job_monitor.fetch_with_history(sys.argv[1], controller)
node = Place(ClientNodes(controller), job.job_id, job.batch_host, job.work_dir.rpartition("/")[2])
print(node.call(Find("", "train.py")).identity)
"""


lab, laptop, project = laptop_lab.lab, laptop_lab.laptop, laptop_lab.project


def finish(project, arguments):
    job = project.submit(arguments)
    project.run(f"flurm wait {job}")
    return job


@pytest.mark.parametrize("is_laptop", [True, False])
def test_large_file_goes_to_a_running_job_and_comes_back(lab, laptop, is_laptop):
    project = Project(laptop, "large", USER) if is_laptop else Project(lab.controllers[0], "large")
    script = "echo up; until [ -e in/data ]; do sleep 0.1; done; mv in results; stat -c %U results/data > results/owner"
    job = project.submit(f"--sync '{script}'")
    lab.wait_for_output(project.host, f"flurm logs {job}", "up", project.user)
    project.check(f"head -c {5 * PAGE_BYTES // 2} /dev/urandom > data; flurm cp data {job}:in/; flurm wait {job}")
    assert project.run(f"flurm cp {job}:results .").stderr == "flurm: copied 2 files, 10 MiB\n"
    assert project.check("cmp data results/data; cat results/owner") == "alice\n"


def test_whole_directory_does_not_overwrite_the_code(project):
    job = finish(project, "true")
    project.write("train.py", "edited")
    assert project.check(f"flurm cp {job}: .; cat train.py job-{job}-*/train.py") == "edited\nprint('version 1')\n"
    assert project.check(f"ls -A job-{job}-*") == f"slurm-{job}.out\ntrain.py\n"


def test_download_keeps_later_edits(project):
    project.write("notes", "old")
    job = finish(project, "'echo job > notes; echo 1 > loss'")
    project.write("train.py", "edited")
    project.write("notes", "mine")
    result = project.run(f"flurm cp {job}:. .")
    assert result.exit == 1 and "the local notes differs" in result.stderr
    assert project.check("cat train.py notes loss") == "edited\nmine\n1\n"
    project.check(f"echo 2 > ../loss; flurm cp ../loss {job}:; flurm cp {job}:loss .; flurm cp --force {job}:. .")
    assert project.check("cat train.py notes loss") == "edited\njob\n2\n"


def test_job_without_a_snapshot_has_its_working_directory(project):
    job = finish(project, "--no-sync 'echo home > plain'")
    assert project.check(f"flurm cp {job}:plain .; cat plain") == "home\n"


def test_each_array_task_gets_a_directory(project):
    job = finish(project, "--array 1-2 'echo $SLURM_ARRAY_TASK_ID > n.txt'")
    project.check(f"flurm cp '{job}:*.txt' all; flurm cp {job}_2:n.txt one")
    assert project.check(f"cat all/{job}_1/n.txt all/{job}_2/n.txt one") == "1\n2\n2\n"


def test_job_on_two_nodes_has_two_directories(project):
    job = finish(project, "-N2 \"srun sh -c 'hostname > name; touch only-\\$(hostname)'\"")
    result = project.run(f"flurm cp {job}:name .; cat name")
    assert result.stdout == "node1\n" and "use --node for the separate files on node2" in result.stderr
    project.check(f"flurm cp {job}:only-node2 .; echo new > name; flurm cp name {job}:")
    assert project.check(f"flurm cp --node node2 {job}:name second; cat second") == "new\n"


def test_mistakes_are_explained(project):
    job, held = finish(project, "true"), project.submit("--hold true")
    for arguments, text in {
        f"{job}:nothing .": f"job {job} has no nothing in /mnt/alice/flurm-jobs/",
        f"{job}:../.. .": "is outside the directory of job",
        f"{job}:train.py no/such": "no: No such file or directory",
        f"nothing {job}:": "cannot copy nothing: No such file",
        f"--node ctl1 {job}:train.py .": "not on ctl1",
        f"{held}:train.py .": "has not started",
        "999:train.py .": "does not exist",
        "train.py other": "must be JOB:PATH",
    }.items():
        result = project.run(f"flurm cp {arguments}")
        assert result.exit and text in result.stderr, result


def test_node_uses_only_the_owners_permissions(lab, project):
    lab.nodes[0].check("echo secret > /run/secret; chmod 600 /run/secret")
    job = finish(project, "-w node1 'ln -s /run/secret secret; ln -s /etc etc'")
    for arguments in (f"{job}:secret .", f"train.py {job}:etc/"):
        assert "Permission denied" in project.run(f"flurm cp {arguments}").stderr
        assert "Permission denied" in lab.nodes[1].run(f"cd /run; touch train.py; flurm cp {arguments}").stderr


def test_node_refuses_another_user(lab, laptop, project):
    bobs = Project(lab.controllers[0], "private", "bob")
    job = finish(bobs, "--sync true")
    assert "belongs to another user" in project.run(f"flurm cp {job}:train.py .").stderr
    command = f"python - {job} <<'END'{ASK_NODE}END"
    assert bobs.check(command).strip()
    for result in (project.run(command), lab.controllers[0].run(command, "alice")):
        assert result.exit and "the job belongs to another user" in result.stderr


def test_directory_outlasts_the_jobs_record(lab, project):
    lab.controllers[0].check("flurm config set min_job_age=2 job_retention=0")
    job = finish(project, "'echo kept > result'")
    wait_until(lambda: project.run(f"flurm scontrol show job {job}").exit, TIMEOUT_S)
    assert re.search(rf"JobDir=\S+/job-{job}-\w+ JobDirExpires=Never", project.run(f"flurm show {job}").stderr)
    assert project.check(f"flurm cp {job}:result .; cat result") == "kept\n"


def test_purged_job_with_two_runs_is_read_from_the_copy_of_the_latest(lab, project):
    """This comes last, because a node does not return. Status 125 sends the retry to the other node at once."""
    lab.controllers[0].check("flurm config set min_job_age=2 job_retention=7d")
    script = 'hostname > name; [ -n "$SLURM_RESTART_COUNT" ] || exit 125'
    job = finish(project, f"--retries 1 --retry-delay 0 '{script}'")
    wait_until(lambda: project.run(f"flurm scontrol show job {job}").exit, TIMEOUT_S)
    latest = project.check(f"flurm cp {job}:name .; cat name; rm name").strip()
    assert re.search(f"(?s)JobState=COMPLETED.*BatchHost={latest}", project.check(f"flurm show {job}"))
    earlier, off = lab.nodes if latest == "node2" else lab.nodes[::-1]
    off.power_off()
    result = project.run(f"flurm cp {job}:name .; cat name")
    assert result.stdout == f"{latest}\n" and f"this is the copy on {earlier.name}" in result.stderr
    earlier.check(f"rm -r {STORE}/job-{job}-*")
    result = project.run(f"flurm cp {job}:name .")
    assert result.exit == 1 and f"on node {latest}, which is off or unreachable" in result.stderr
    assert f"use --node {earlier.name}" in result.stderr
    assert project.check(f"flurm cp --node {earlier.name} {job}:name .; cat name") == f"{earlier.name}\n"
