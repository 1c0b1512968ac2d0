"""A job never succeeds in an empty directory or in /tmp because its node lacks the directory that its user chose."""

import pytest

from tests.support.hosts.network import Network, needs_hosts
from tests.support.hosts.project import Project
from tests.support.hosts.separate_homes import SeparateHomes
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(600)]
ADVICE = "send your files with --sync, or choose a directory with --chdir"


@pytest.fixture(scope="module")
def lab():
    with Network(has_slurm=False) as network:
        yield SeparateHomes(network, controllers=1)


@pytest.fixture
def project(lab, request):
    """A directory that only the controller has."""
    return Project(lab.controllers[0], request.node.name[5:35])


@pytest.mark.parametrize("options", ["", "-o logs/out -e logs/err", "-o /mnt/alice/elsewhere", "-i train.py"])
def test_batch_job_fails_every_time_and_says_why(lab, options, request):
    project = Project(lab.controllers[0], f"batch{request.node.callspec.indices['options']}")
    for _ in range(2):
        result = project.run(f"flurm run --no-sync -w node1 {options} echo started")
        output = result.stdout + result.stderr
        assert result.exit == 125 and f"{project.path} on node1" in output and ADVICE in output, result
        assert "started" not in output
    lab.nodes[0].check(f"test ! -e {project.path}")


def test_why_and_logs_explain_the_failure(project):
    job = project.submit("--no-sync -w node1 python train.py")
    assert "Submit with --sync to send your files along, or use --chdir" in project.check(
        f"flurm wait {job} || flurm why {job}"
    )
    assert ADVICE in project.check(f"flurm logs {job}")


def test_output_does_not_replace_a_file_in_the_home_directory(lab, project):
    lab.nodes[0].check("echo kept > train.log", "alice")
    assert project.run("flurm run --no-sync -w node1 -o train.log true").exit == 125
    assert lab.nodes[0].check("cat train.log", "alice") == "kept\n"


def test_step_fails_if_its_first_node_lacks_the_directory(project):
    result = project.run("srun -D $PWD -w node1 pwd")
    assert (result.exit, result.stdout) == (125, "") and ADVICE in result.stderr, result


def test_step_does_not_wait_for_its_other_nodes_if_the_first_lacks_the_directory(project):
    result = project.run("timeout 60 srun -D $PWD -N2 sleep 999")
    assert result.exit not in (0, 124) and ADVICE in result.stderr, result


def test_other_nodes_of_a_step_start_in_the_home_directory(lab, project):
    lab.nodes[0].check(f"mkdir {project.path}", "alice")
    output = project.check("flurm run --no-sync -N2 srun -l --ntasks-per-node=1 pwd")
    assert f"0: {project.path}\n" in output and "1: /mnt/alice\n" in output
    assert f"{project.path} on node2: No such file or directory; starting in /mnt/alice" in output
    project.check("flurm run --no-sync -N2 srun --ntasks-per-node=1 -o rank%t true")
    lab.nodes[1].check(f"test ! -e {project.path}")


def test_chdir_and_sync_are_the_remedies(project):
    assert project.check("flurm run -w node1 --chdir /mnt/alice pwd") == "/mnt/alice\n"
    assert project.check("flurm run -w node1 --sync python train.py") == "version 1\n"
