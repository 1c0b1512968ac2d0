"""The directories of short array tasks, in a lab whose hosts share no files."""

import json

import pytest

from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.hosts.three_nodes import STORE, ThreeNodes
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(600)]
SPOOL = "/var/spool/flurm/slurmd"


@pytest.fixture(scope="module")
def lab():
    with Network(has_slurm=False) as network:
        yield ThreeNodes(network)


def run_array(project, script, tasks=6):
    job = project.submit(f"--sync --array 1-{tasks}%1 -w node1 '{script}'")
    project.check(f"flurm wait {job}")
    return job


def test_tasks_need_no_download_and_have_their_own_environment(lab):
    project = lab.project("cached")
    project.write("pyproject.toml", '[project]\nname = "a"\nversion = "1"\nrequires-python = ">=3.15"')
    project.check("uv lock --offline")
    script = "python train.py; echo broken > train.py; [ $(basename $VIRTUAL_ENV) = $(basename $PWD) ] && id -un"
    job = project.submit(f"--sync --array 1-4%1 -w node1 '{script}; until [ -e ~/go ]; do sleep 0.1; done'")
    lab.wait_for(f"flurm logs {job}_1", "version 1\n")
    lab.controller.check("rm /var/lib/flurm/code/*.db*")
    lab.nodes[0].check("touch go", "alice")
    project.check(f"flurm wait {job}")
    assert [project.check(f"flurm logs {job}_{task}") for task in (2, 3, 4)] == ["version 1\nalice\n"] * 3
    project.check(f"flurm clean {job}")
    assert not lab.nodes[0].check("ls flurm-jobs/.snapshots-*", "alice")


def test_no_user_can_reach_a_preparer(lab):
    run_array(lab.project("socket"), "true", tasks=2)
    (path,) = lab.nodes[0].check(f"ls {SPOOL}/preparer-*").split()
    for user in ("alice", "bob"):
        result = lab.nodes[0].run(f"python -c \"import socket; socket.socket(socket.AF_UNIX).connect('{path}')\"", user)
        assert "PermissionError" in result.stderr


def test_small_and_large_results_outlive_their_node(lab):
    project = lab.project("results")
    job = run_array(project, "id=$SLURM_ARRAY_TASK_ID; echo $id > result; [ $id != 3 ] || truncate -s 9M large")

    def count_final():
        heads = lab.nodes[1].path(STORE).glob(f"job-{job}_*/head")
        return sum(bool(json.loads(path.read_text())["labels"].get("is_final")) for path in heads)

    wait_until(lambda: count_final() == 6, TIMEOUT_S)
    lab.wait_for(f"flurm show {job}_6", "node2")
    lab.power_off("node1")
    assert project.check(f"for id in 2 3 6; do flurm cp {job}_$id:result $id; cat $id; done") == "2\n3\n6\n"
    assert project.check(f"flurm cp {job}_3:large .; stat -c %s large") == f"{9 << 20}\n"
    lab.power_on()
