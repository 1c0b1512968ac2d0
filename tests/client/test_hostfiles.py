"""Nodes and programs that sbatch, srun and salloc are given in files."""

import pytest

from flurm.client.errors import CommandError
from flurm.client.hostfiles import with_hostfiles
from flurm.client.job_fields import sizes
from flurm.client.jobs import node_count
from flurm.client.srun.launch import with_tasks_of_programs
from flurm.client.srun.options import in_force
from flurm.client.steps.voice import Voice
from protocol.constants import TaskDistribution
from protocol.messages import JobInfo
from tests.client.test_habits import submitted


@pytest.fixture
def hosts(tmp_path):
    (tmp_path / "hosts").write_text("# the run's\nn2\n\nn[1,3] # two\nn2*2\n")
    return str(tmp_path / "hosts")


def test_a_path_stands_for_the_nodes_in_its_file(hosts):
    job = submitted("-w", hosts, "--wrap=true")
    assert (job.req_nodes, job.min_nodes) == (submitted("-w", "n2,n1,n3,n2,n2", "--wrap=true").req_nodes, 3)
    assert submitted("-x", hosts, "--wrap=true").exc_nodes == "n2,n1,n3,n2,n2"


def test_a_node_that_is_named_twice_is_one_node_for_two_tasks():
    job = submitted("-m", "arbitrary", "-w", "n2,n1,n2", "--wrap=true")
    assert (job.min_nodes, job.num_tasks) == (2, 3)


def test_the_variables_file_places_each_task(hosts, monkeypatch):
    monkeypatch.setenv("SLURM_HOSTFILE", hosts)
    assert submitted("--wrap=true").task_dist == TaskDistribution.ARBITRARY
    assert in_force([("ntasks", "2")])["nodelist"] == "n2,n1"
    assert "distribution" not in in_force([("nodelist", "n4")])
    with pytest.raises(CommandError, match="5 tasks, but 6"):
        in_force([("ntasks", "6")])


def test_a_step_has_the_tasks_of_its_file_where_its_job_has_more(hosts):
    variables = {"SLURM_HOSTFILE": hosts, "SLURM_JOB_ID": "7", "SLURM_NTASKS": "6"}
    assert in_force([], variables)["nodelist"] == "n2,n1,n3,n2,n2"
    with pytest.raises(CommandError, match="5 tasks, but 6"):
        in_force([("ntasks", "6")], variables)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_may_come_from_windows(tmp_path, encoding):
    (tmp_path / "hosts").write_bytes("n1\r\nn2\r\n".encode(encoding))
    assert with_hostfiles({"nodefile": str(tmp_path / "hosts")}, "srun") == {"nodelist": "n1,n2"}


@pytest.mark.parametrize(("text", "said"), [("n1\nn2 slots=4\n", "line 2.*'slots=4'"), ("# none\n", "no node names")])
def test_what_is_no_list_of_nodes_is_refused(tmp_path, text, said):
    (tmp_path / "hosts").write_text(text)
    with pytest.raises(CommandError, match=said):
        with_hostfiles({"exclude": str(tmp_path / "hosts")}, "srun")


def test_every_program_of_multi_prog_gets_its_task(tmp_path):
    def tasks(**options):
        found = with_tasks_of_programs([str(tmp_path / "file")], {"multi_prog": None, **options}, Voice("srun"))
        return found.get("ntasks")

    (tmp_path / "file").write_text("# 9 is none\n0 server 99\n1-2 worker\n* idle\n")
    assert (tasks(), tasks(nodes="2"), tasks(nodes="4"), tasks(ntasks="5")) == ("3", "3", None, "5")
    with pytest.raises(CommandError, match="task id 2 >= ntasks 2"):
        tasks(ntasks="2")


def test_a_script_whose_lines_end_in_returns_alone_is_refused(tmp_path):
    (tmp_path / "job").write_bytes(b"#!/bin/sh\r#SBATCH -n 4\rtrue\r")
    with pytest.raises(CommandError, match="for line breaks"):
        submitted(str(tmp_path / "job"))


def test_a_waiting_job_wants_a_node_once_however_many_tasks_go_there():
    job = JobInfo(num_nodes=2, req_nodes="n[2,1-2]")
    assert (node_count(job), sizes._node_numbers(job, None)) == (2, "2")


def test_a_step_goes_by_the_list_that_its_job_was_laid_out_with(hosts):
    outside = {"SLURM_DISTRIBUTION": "arbitrary", "SLURM_ARBITRARY_NODELIST": "n[3,1,3]", "SLURM_NTASKS": "3"}
    inside = outside | {"SLURM_JOB_ID": "7"}
    assert in_force([], inside).get("nodelist") == in_force([("ntasks", "3")], inside).get("nodelist") == "n3,n1,n3"
    assert in_force([("ntasks", "2")], inside)["nodelist"] == "n3,n1"
    assert in_force([("nodelist", "n1")], inside)["nodelist"] == "n1"
    assert in_force([("ntasks", "1")], inside | {"SLURM_HOSTFILE": hosts})["nodelist"] == "n2"
    assert "nodelist" not in in_force([("distribution", "block")], inside)
    assert "nodelist" not in in_force([], outside)
    assert "nodelist" not in in_force([], inside | {"SLURM_ARBITRARY_NODELIST": "n[3"})
