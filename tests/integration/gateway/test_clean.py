"""`flurm clean` on a joined cluster with default settings whose hosts share no files."""

import json

import pytest

from tests.support.hosts import laptop_lab
from tests.support.hosts.laptop import USER, needs_firewall
from tests.support.hosts.network import TIMEOUT_S, needs_hosts
from tests.support.hosts.project import Project
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, pytest.mark.timeout(600)]

ASK_NODE = """
import sys
from flurm.client.connection import client_from_config
from flurm.client.directory_cleanup import Nodes
print(len(Nodes(client_from_config(), ["node1"], int(sys.argv[1]), print).find()))
"""


lab, laptop, project = laptop_lab.lab, laptop_lab.laptop, laptop_lab.project


def finish(project, arguments):
    """Run a job, and wait until its nodes have released it."""
    job = project.submit(arguments)
    project.check(f"flurm wait {job}; while flurm squeue -h -j {job} | grep -q .; do sleep 0.1; done")
    return job


def nodes_with_directory(lab, job, user="alice"):
    return [node.name for node in lab.nodes if not node.run(f"ls -d flurm-jobs/job-{job}-*", user).exit]


def test_laptop_lists_and_deletes_a_jobs_directories_on_all_nodes(lab, project):
    job, other = finish(project, "-N2 \"srun sh -c 'head -c 1M /dev/urandom > model'\""), finish(project, "true")

    def list_directories():
        rows = [row for row in json.loads(project.check("flurm clean --json")) if row["job"] == job]
        return sorted((row["is_copy"], *row["nodes"], row["size"] >> 20) for row in rows)

    expected = [(is_copy, node, 1) for is_copy in (False, True) for node in ("node1", "node2")]
    wait_until(lambda: list_directories() == expected, TIMEOUT_S / 4)
    assert "node1" not in project.check("flurm clean --node node2")
    assert project.run(f"flurm clean {job}").stderr == "flurm: deleted 2 directories, 2 MiB, and 2 copies, 2 MiB\n"
    assert not nodes_with_directory(lab, job) and nodes_with_directory(lab, other)
    assert "it was deleted" in project.run(f"flurm cp {job}:model .").stderr


def test_unfinished_jobs_keep_their_directories(lab, project):
    waiting, running = project.submit("--retries 1 --retry-delay 1h false"), project.submit("'echo up; sleep 999'")
    lab.wait_for_output(project.host, f"flurm scontrol show job {waiting}", "Restarts=1", USER)
    lab.wait_for_output(project.host, f"flurm logs {running}", "up", USER)
    finished = finish(project, "true")
    result = project.run(f"flurm clean {waiting} {running}")
    assert result.exit == 1 and result.stderr.count("has not finished") == 2
    project.check("flurm clean --older-than 1h")
    assert nodes_with_directory(lab, finished)
    project.check("flurm clean --older-than 0s")
    assert [bool(nodes_with_directory(lab, job)) for job in (waiting, running, finished)] == [True, True, False]
    project.check(f"flurm cancel {waiting} {running}")


def test_only_root_reaches_another_users_directories(lab, project):
    host = lab.controllers[0]
    job, uid = finish(Project(host, "private", "bob"), "--sync -w node1 true"), host.check("id -u bob").strip()
    assert project.run(f"flurm clean {job}").exit == 1 and f"job-{job}-" not in project.check("flurm clean")
    assert "only root may" in host.run(f"flurm clean --user bob {job}", "alice").stderr
    command = f"python - {uid} <<'END'{ASK_NODE}END"
    assert host.check(command, "bob") == "1\n"
    for output in (project.check(command), host.check(command, "alice")):
        assert output == "node node1: the job belongs to another user\n0\n"
    assert nodes_with_directory(lab, job, "bob")
    host.check(f"flurm clean --user bob {job}")
    assert not nodes_with_directory(lab, job, "bob")


def test_node_deletes_only_with_the_owners_permissions(lab, project):
    job = finish(project, "-w node1 true")
    lab.nodes[0].check(f"cd /mnt/alice/flurm-jobs/job-{job}-*; mkdir -m 700 roots; touch roots/file")
    assert "at least" in project.check(f"flurm clean --dry-run {job}")
    result = project.run(f"flurm clean {job}")
    assert result.exit == 1 and f"cannot delete the directory of job {job} on node1" in result.stderr
    lab.nodes[0].check(f"test -e /mnt/alice/flurm-jobs/job-{job}-*/roots/file")


def test_node_that_is_off_is_named(lab, project):
    """This comes last, because the node does not return."""
    job = finish(project, "-N2 srun true")
    lab.nodes[1].power_off()
    result = project.run(f"flurm clean {job}")
    assert result.exit == 1 and "left out node node2, which is off or unreachable" in result.stderr
    assert "deleted 1 directory" in result.stderr
