"""Host files and --multi-prog files for sbatch, srun and salloc."""

import pytest

from flurm.client.errors import CommandError
from flurm.client.hostfiles import expand_hostfiles
from flurm.client.job_fields import sizes
from flurm.client.jobs import node_count
from flurm.client.srun.launch import with_multi_prog_ntasks
from flurm.client.srun.options import effective_options
from flurm.client.steps.diagnostics import CommandLog
from protocol.constants import TaskDistribution
from protocol.messages import JobInfo
from tests.support.client.fake_controllers import run_sbatch


@pytest.fixture
def hosts(tmp_path):
    (tmp_path / "hosts").write_text("# the run's\nn2\n\nn[1,3] # two\nn2*2\n")
    return str(tmp_path / "hosts")


def test_nodelist_and_exclude_accept_hostfile_path(hosts):
    job = run_sbatch("-w", hosts, "--wrap=true")
    assert (job.req_nodes, job.min_nodes) == (run_sbatch("-w", "n2,n1,n3,n2,n2", "--wrap=true").req_nodes, 3)
    assert run_sbatch("-x", hosts, "--wrap=true").exc_nodes == "n2,n1,n3,n2,n2"


def test_repeated_node_counts_as_one_node_and_two_tasks():
    job = run_sbatch("-m", "arbitrary", "-w", "n2,n1,n2", "--wrap=true")
    assert (job.min_nodes, job.num_tasks) == (2, 3)


def test_slurm_hostfile_variable_implies_arbitrary_distribution(hosts, monkeypatch):
    monkeypatch.setenv("SLURM_HOSTFILE", hosts)
    assert run_sbatch("--wrap=true").task_dist == TaskDistribution.ARBITRARY
    assert effective_options([("ntasks", "2")])["nodelist"] == "n2,n1"
    assert "distribution" not in effective_options([("nodelist", "n4")])
    with pytest.raises(CommandError, match="5 tasks, but 6"):
        effective_options([("ntasks", "6")])


def test_hostfile_overrides_larger_inherited_ntasks(hosts):
    variables = {"SLURM_HOSTFILE": hosts, "SLURM_JOB_ID": "7", "SLURM_NTASKS": "6"}
    assert effective_options([], variables)["nodelist"] == "n2,n1,n3,n2,n2"
    with pytest.raises(CommandError, match="5 tasks, but 6"):
        effective_options([("ntasks", "6")], variables)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "cp1252"])
def test_hostfile_accepts_windows_encodings(tmp_path, encoding):
    (tmp_path / "hosts").write_bytes("n1 # Zürich\r\nn2\r\n".encode(encoding))
    assert expand_hostfiles({"nodefile": str(tmp_path / "hosts")}, "srun") == {"nodelist": "n1,n2"}


@pytest.mark.parametrize(
    ("text", "message"), [("n1\nn2 slots=4\n", "line 2.*'slots=4'"), ("# none\n", "no node names")]
)
def test_invalid_hostfile_is_rejected(tmp_path, text, message):
    (tmp_path / "hosts").write_text(text)
    with pytest.raises(CommandError, match=message):
        expand_hostfiles({"exclude": str(tmp_path / "hosts")}, "srun")


def test_multi_prog_file_determines_ntasks(tmp_path):
    def resolve_ntasks(**options):
        resolved = with_multi_prog_ntasks([str(tmp_path / "file")], {"multi_prog": None, **options}, CommandLog("srun"))
        return resolved.get("ntasks")

    (tmp_path / "file").write_text("# 9 is none\n0 server 99\n1-2 worker\n* idle\n")
    assert (resolve_ntasks(), resolve_ntasks(nodes="2"), resolve_ntasks(nodes="4"), resolve_ntasks(ntasks="5")) == (
        "3",
        "3",
        None,
        "5",
    )
    with pytest.raises(CommandError, match="task id 2 >= ntasks 2"):
        resolve_ntasks(ntasks="2")


def test_script_with_cr_line_endings_is_rejected(tmp_path):
    (tmp_path / "job").write_bytes(b"#!/bin/sh\r#SBATCH -n 4\rtrue\r")
    with pytest.raises(CommandError, match="for line breaks"):
        run_sbatch(str(tmp_path / "job"))


def test_pending_job_counts_repeated_required_node_once():
    job = JobInfo(num_nodes=2, req_nodes="n[2,1-2]")
    assert (node_count(job), sizes._format_num_nodes(job, None)) == (2, "2")


def test_step_inherits_arbitrary_nodelist_of_job(hosts):
    outside = {"SLURM_DISTRIBUTION": "arbitrary", "SLURM_ARBITRARY_NODELIST": "n[3,1,3]", "SLURM_NTASKS": "3"}
    inside = outside | {"SLURM_JOB_ID": "7"}
    assert (
        effective_options([], inside).get("nodelist")
        == effective_options([("ntasks", "3")], inside).get("nodelist")
        == "n3,n1,n3"
    )
    assert effective_options([("ntasks", "2")], inside)["nodelist"] == "n3,n1"
    assert effective_options([("nodelist", "n1")], inside)["nodelist"] == "n1"
    assert effective_options([("ntasks", "1")], inside | {"SLURM_HOSTFILE": hosts})["nodelist"] == "n2"
    assert "nodelist" not in effective_options([("distribution", "block")], inside)
    assert "nodelist" not in effective_options([], outside)
    assert "nodelist" not in effective_options([], inside | {"SLURM_ARBITRARY_NODELIST": "n[3"})


def test_hostfile_in_utf16_is_refused_by_name(tmp_path):
    (tmp_path / "hosts").write_text("n1\n", "utf-16")
    with pytest.raises(CommandError, match="/hosts is not UTF-8 text"):
        expand_hostfiles({"nodefile": str(tmp_path / "hosts")}, "srun")
