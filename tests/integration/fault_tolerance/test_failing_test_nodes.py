"""Tests of failing and restoring the nodes of a `flurm.testing` cluster."""

import pytest

import flurm
from flurm.node.processes import start_time
from tests.thorough import thorough_only

pytestmark = thorough_only

CHECKPOINTING_SCRIPT = """#!/bin/sh
#FLURM --retries=1 --retry-delay=0
[ -e checkpoint ] && exit 0
trap 'touch warned' TERM HUP CONT
touch checkpoint
setsid sleep 600 &
echo $SLURMD_NODENAME $PPID $$ $!
wait
"""


@pytest.fixture(scope="module")
def flurm_cluster_options():
    return {"nodes": 2}


def test_failed_node_loses_its_processes_and_the_job_resumes_elsewhere(flurm_cluster, tmp_path):
    job = flurm_cluster.submit(CHECKPOINTING_SCRIPT, chdir=tmp_path)
    node, *pids = next(job.follow()).split()
    flurm_cluster.fail_node(node)
    assert job.wait(60) == 0
    assert [start_time(int(pid)) for pid in pids] == [None] * 3
    assert not (tmp_path / "warned").exists()
    with pytest.raises(flurm.Error, match="has already failed"):
        flurm_cluster.fail_node(node)


def test_job_runs_again_after_an_unnoticed_power_cycle(flurm_cluster, tmp_path):
    assert "DOWN" not in {node.state for node in flurm_cluster.nodes()}  # The fixture restores failed nodes.
    job = flurm_cluster.submit(CHECKPOINTING_SCRIPT, chdir=tmp_path, nodelist="n1")
    next(job.follow())
    flurm_cluster.fail_node("n1", mark_down=False)
    assert job.state == "RUNNING"
    flurm_cluster.restore_node("n1")
    assert job.wait(60) == 0


def test_wrong_node_is_refused(flurm_cluster):
    with pytest.raises(flurm.Error, match="unknown node 'controller'; the test cluster has n1, n2"):
        flurm_cluster.fail_node("controller")
    with pytest.raises(flurm.Error, match="has not failed"):
        flurm_cluster.restore_node("n2")
