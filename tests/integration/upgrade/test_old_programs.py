"""Programs, pickles, plugins and launchers of the real earlier releases work with the current code."""

import json
import pickle
import subprocess
import sys

import pytest

import flurm
from tests.support.faults.daemons import Daemons
from tests.support.upgrade import public_names
from tests.support.upgrade.releases import (
    CURRENT_SOURCE,
    LAST_WITH_OLD_NAMES,
    SECOND_RELEASE,
    pythonpath_prefix,
    unpack_release,
)
from tests.thorough import thorough_only

WRITE_PICKLES = """
import pickle, sys, flurm
job = flurm.submit("true", array="0-2", hold=True)
job.task(1).cancel()
info = job.task(0).info()
errors = [flurm.JobFailed("failed", info), flurm.NoSuchJob("gone", 2017), flurm.Unreachable("x"), flurm.WorkerLost("x")]
sys.stdout.buffer.write(pickle.dumps((job, flurm.Cluster(), info, flurm.nodes(), errors)))
"""
CALL_FUNCTION = """
import functools, sys, flurm
from flurm.core.records.bits import bits_of
from flurm.threads import step_aside

class Result:
    pass

@functools.cache
def call(mask):
    step_aside()
    return Result(), list(bits_of(mask)), step_aside.__module__

with flurm.Executor(1, env={"PYTHONPATH": sys.argv[1]}) as executor:
    result, *rest = executor.submit(call, 5).result()
print(type(result) is Result, *rest)
"""
RUN_PLUGIN = """
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.jobs import JobSpec
from flurm.core.records.nodes import Node, NodeFacts, Partition
from flurm.sched.policies import MOST_FACTOR, Backfill

class Site(Backfill):
    def decide(self, cluster, order, now_s):
        rules = cluster.scheduling.backfilling.with_(most_tried=5)
        print(rules.most_tried, cluster.partitions["p"].takes_jobs, cluster.nodes["n1"].taken_cpus)
        return super().decide(cluster, tuple(n for n in order[::-1] if not cluster.jobs[n].is_follower), now_s)

    def site_factor(self, cluster, job):
        return 0 if job.parts or job.tie else MOST_FACTOR

cluster = Cluster()
nodes, partitions = (Node(name="n1", index=0),), (Partition(name="p", nodes="ALL", is_default=True),)
for command in (
    c.Configure(now_s=1, fingerprint="1", settings=Settings(), nodes=nodes, partitions=partitions),
    c.RegisterNode(now_s=1, name="n1", facts=NodeFacts(cpus=1, real_memory_mib=1000)),
    *[c.SubmitJob(now_s=1, spec=JobSpec(user_id=7))] * 2,
):
    cluster = apply(cluster, command).cluster
plan = Site().plan(cluster, (1, 2), 2)
print([(type(outlook) is c.Outlook, outlook.is_heir) for outlook in plan.outlooks], plan.site_factors)
print([(verdict.excess, verdict.leaving) for verdict in plan.verdicts.values()])
print("started", *[start.job_id for start in plan.starts])
"""


@pytest.fixture(scope="module", params=[SECOND_RELEASE, pytest.param(LAST_WITH_OLD_NAMES, marks=thorough_only)])
def release(request, tmp_path_factory):
    return unpack_release(tmp_path_factory.mktemp("release"), request.param)


@pytest.fixture(scope="module")
def daemons():
    with Daemons() as daemons:
        daemons.wait_for_node()
        yield daemons


@pytest.fixture
def cluster(daemons, monkeypatch, tmp_path):
    """Make a cluster of the current code the default cluster."""
    monkeypatch.setenv("FLURM_CONF", str(daemons.config))
    monkeypatch.chdir(tmp_path)
    return daemons


def run_under(source_dir, *args):
    return subprocess.check_output([*pythonpath_prefix(source_dir), sys.executable, *args])


def test_public_names_and_keyword_arguments_remain(release):
    interface = json.loads(run_under(release, public_names.__file__))
    assert {"flurm.threads:step_aside", "flurm.core.records.jobs:Job.parts"} <= interface.keys()
    assert list(public_names.missing_from_current_code(interface)) == []


def test_scheduler_plugin_with_old_names_gives_the_same_plan(release):
    expected = run_under(release, "-c", RUN_PLUGIN)
    assert expected.endswith(b"started 2\n")
    assert run_under(CURRENT_SOURCE, "-c", RUN_PLUGIN) == expected


def test_old_pickles_load_and_work(release, cluster):
    job, handle, info, nodes, errors = pickle.loads(run_under(release, "-c", WRITE_PICKLES))
    assert [job.task(task).state for task in range(3)] == ["PENDING", "CANCELLED", "PENDING"]
    assert handle.job(job.id).task(0).info() == info
    assert [node.name for node in nodes] == [node.name for node in handle.nodes()]
    assert [*map(type, errors)] == [flurm.JobFailed, flurm.NoSuchJob, flurm.Unreachable, flurm.WorkerLost]
    assert (errors[0].info, errors[1].number) == (info, 2017)


def test_current_worker_runs_the_function_of_an_old_executor(release, cluster):
    assert run_under(release, "-c", CALL_FUNCTION, CURRENT_SOURCE) == b"True [0, 2] flurm.util.threads\n"


def test_old_launchers_run_the_current_code(release, tmp_path):
    for option in ("--slurmdbd", "--clients"):
        run_under(release, "-m", "flurm.cli.main", "install-links", option, tmp_path / "bin")
    for name in ("sbatch", "slurmctld", "slurmd", "slurmdbd"):
        assert b"slurm" in subprocess.check_output([tmp_path / "bin" / name, "-V"], cwd=tmp_path)


@pytest.mark.parametrize("name", ["actors.net.listener", "flurm.actors.net.listener"])
def test_reload_accepts_an_old_module_name(cluster, name):
    assert cluster.run("reload", name).stdout.startswith("flurm.net.server.listener has not changed")
