"""`--from` a job with several nodes, and search paths that name the project, on hosts that share no files."""

import pytest

from tests.support.hosts.network import Network, needs_hosts
from tests.support.hosts.project import Project
from tests.support.hosts.three_nodes import STORE, ThreeNodes
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(600)]
PRINT = "'grep -r . out | sort'"


@pytest.fixture(scope="module")
def lab():
    with Network(has_slurm=False) as network:
        yield ThreeNodes(network)


@pytest.fixture
def project(lab, request):
    project = lab.project(request.node.name[:50])
    project.write("out/state", "sent")
    yield project
    lab.power_on()


def finish(project, script):
    job = project.submit(f"--sync -N2 -w node1,node2 '{script}'")
    project.check(f"flurm wait {job}")
    return job


def test_files_of_all_nodes_arrive_also_if_one_is_off(lab, project):
    project.write(
        "part.sh", "echo $SLURM_NODEID > out/part$SLURM_NODEID; [ $SLURM_NODEID = 0 ] || echo new > out/state"
    )
    job, expected = finish(project, "srun sh part.sh"), "out/part0:0\nout/part1:1\nout/state:new\n"
    for node in ("node1", "node2", "node3"):
        assert project.check(f"flurm run -w {node} --from {job}:out {PRINT}") == expected
    assert project.check(f"flurm run --from {job}:out/part1 cat out/part1") == "1\n"
    wait_until(lambda: not lab.nodes[2].run(f"grep -q 'is_final.: true' {STORE}/job-{job}-*.1/head").exit, 60)
    lab.power_off("node2")
    assert project.check(f"flurm run -w node1 --from {job}:out {PRINT}") == expected


def test_nodes_that_disagree_fail_the_job(project):
    job = finish(project, 'srun sh -c "hostname > out/state"')
    result = project.run(f"flurm run --from {job}:out true")
    assert result.exit == 125
    assert "node1 and node2 have left different versions of out/state" in result.stdout + result.stderr


def test_part_that_has_been_deleted_fails_the_job(lab, project):
    job = finish(project, 'srun sh -c "touch out/\\$SLURM_NODEID"')
    lab.wait_for(f"flurm sacct -j {job} -o JobID,State -P", f"{job}|COMPLETED")
    wait_until(lambda: not lab.nodes[2].run(f"grep -q 'is_final.: true' {STORE}/job-{job}-*.1/head").exit, 60)
    for node in ("node2", "node3"):
        project.run(f"flurm clean --node {node} {job}")
    result = project.run(f"flurm run --from {job}:out true")
    assert result.exit == 125 and "has been deleted on node2" in result.stdout + result.stderr


def test_node_that_ran_no_step_is_not_needed(lab, project):
    job = finish(project, "echo new > out/state")
    assert project.check(f"flurm run -w node3 --from {job}:out {PRINT}") == "out/state:new\n"
    lab.power_off("node2")
    assert project.check(f"flurm run -w node3 --from {job}:out {PRINT}") == "out/state:new\n"


def test_all_ranks_and_tasks_import_the_snapshot(lab):
    project = Project(lab.nodes[0], "imports")
    project.write("src/model.py", "print('sent')")
    line = "PYTHONPATH=$PWD/src flurm submit --parsable --hold --sync"
    ranks = project.check(f"{line} -N2 -w node1,node2 srun python -c 'import model'").strip()
    array = project.check(f"{line} --array 1-3%1 -w node1 python $PWD/src/model.py").strip()
    project.write("src/model.py", "print('edited')")
    project.check(f"flurm scontrol release {ranks} {array}; flurm wait {ranks} {array}")
    assert project.check(f"flurm logs {ranks}") == "sent\nsent\n"
    assert [project.check(f"flurm logs {array}_{task}") for task in (1, 2, 3)] == ["sent\n"] * 3
