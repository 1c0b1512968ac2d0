"""Segments, exclusive blocks and node ranks with running daemons, through Slurm 26.05's clients and FLURM's own."""

import json

import pytest

from tests.support.scheduling import block_requests
from tests.support.slurm.flurm_cluster import PROGRAMS, FlurmCluster
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

TOPOLOGY = "BlockName=a Nodes=n[2,4]\nBlockName=b Nodes=n[1,3]\n"
SKIP_REASON = skip_reason("26.05")
pytestmark = [pytest.mark.slurm, thorough_only, pytest.mark.skipif(bool(SKIP_REASON), reason=str(SKIP_REASON))]


class BlockCluster(FlurmCluster):
    """A cluster with two blocks whose node names alternate."""

    def start(self):
        self.sandbox.write("/etc/slurm/topology.conf", TOPOLOGY)
        super().start()


@pytest.fixture(scope="module", params=["flurmd", "slurmd"])
def cluster(request):
    conf = ("TopologyPlugin=topology/block", "TopologyParam=BlockAsNodeRank")
    with BlockCluster("26.05", conf, slurmd=request.param == "slurmd") as running:
        yield running


@pytest.fixture(params=["slurm", "flurm"])
def run(request, cluster):
    """Return a function that runs one client command and returns its output."""

    def run_client(command):
        own = f"FLURM_CONF={CLUSTER_DIR}/flurm.toml {PROGRAMS}/flurm {command}"
        result = cluster.sandbox.run(own) if request.param == "flurm" else cluster.client(command)
        return result.stdout + result.stderr

    yield run_client
    cluster.client("scancel -u root; rm -f out")
    cluster.wait_until_idle()


def test_tasks_are_ranked_by_block_and_know_their_segment_size(run):
    output = run("srun -Q -l -N4 --segment=2 sh -c 'echo $SLURMD_NODENAME $SLURM_JOB_SEGMENT_SIZE'")
    assert sorted(output.splitlines()) == ["0: n2 2", "1: n4 2", "2: n1 2", "3: n3 2"]


def test_batch_job_has_its_segments(cluster, run):
    script = "echo $SLURM_JOB_SEGMENT_SIZE $SLURM_JOB_NODELIST"
    job = run(f"sbatch --parsable -W -o out -N2 --segment=1 --spread-segments --wrap '{script}'")
    assert cluster.client("cat out").stdout == "1 n[2,1]\n"
    assert "   SegmentSize=1 SpreadSegments=Yes\n" in run(f"scontrol show job {job}")


def test_invalid_segment_size_is_refused(run):
    assert "--segment=2 does not fit the job size (3)" in run("sbatch -N3 --segment=2 --wrap true")
    assert "Invalid --segment specification" in run("sbatch --segment=70000 --wrap true")


def test_exclusive_job_blocks_its_neighbor(run):
    run("salloc --no-shell --exclusive=topo -w n2")
    assert run("sinfo -h -p debug -n n4 -o %T") == "blocked\n"


def test_partition_exclusivity_can_be_changed(cluster, run):
    for setting, mode in ("=TOPO", "TOPO"), ("=NODE", "NODE"), ("Topo=YES", "TOPO"), ("=NO", "NO"):
        run(f"scontrol update partition=long Exclusive{setting}")
        assert f" Exclusive={mode} " in cluster.client("scontrol show partition long").stdout


@pytest.mark.goldens
def test_real_slurm_still_matches_golden():
    assert block_requests.ask_slurm() == json.loads(block_requests.GOLDEN.read_text())


def test_running_job_and_step_survive_new_ranks(cluster):
    script = (
        "srun -l sh -c 'touch up.$SLURM_PROCID; until [ -e go ]; do sleep 0.2; done; echo old $SLURMD_NODENAME'\n"
        "srun -l sh -c 'echo new $SLURMD_NODENAME'\n"
    )
    path, job = "/etc/slurm/topology.conf", f"sbatch -N4 -o out <<'END'\n#!/bin/sh -e\n{script}END"
    cluster.client(job)
    cluster.client("for n in 0 1 2 3; do until [ -e up.$n ]; do sleep 0.2; done; done")
    cluster.sandbox.write(path, "BlockName=a Nodes=n[3,4]\nBlockName=b Nodes=n[1,2]\n")
    try:
        cluster.client("scontrol reconfigure; touch go")
        cluster.wait_until_idle()
        lines = sorted(cluster.client("cat out").stdout.splitlines())
    finally:
        cluster.sandbox.write(path, TOPOLOGY)
        cluster.client("scontrol reconfigure; rm -f out go up.*")
    assert [line.split()[-1] for line in lines if " old " in line] == ["n2", "n4", "n1", "n3"]
    assert [line.split()[-1] for line in lines if " old " not in line] == ["n3", "n4", "n1", "n2"], lines
