"""What follows from a job's partition and from the rest of its request, when either is another than at first."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.resources import Resources
from tests.resources.gpu_site import GpuSite
from tests.scheduling.site import ALICE, Site

PARTITIONS = (
    "PartitionName=lean Nodes=ALL DefMemPerCPU=10 MaxMemPerCPU=20 MinNodes=2 State=DOWN",
    "PartitionName=fat Nodes=ALL DefMemPerNode=900",
    "PartitionName=huge Nodes=ALL DefMemPerNode=5000",
    "PartitionName=dear Nodes=ALL MaxMemPerCPU=150",
)


def held(site, job_id):
    return site.job(job_id).allocation.held


def change(site, job_id, **changes):
    site.do(c.UpdateJob(now_s=site.now_s, user_id=ALICE, target=Target(job_id), spec_changes=changes))
    return site.job(job_id).spec


@pytest.mark.parametrize(
    ("partitions", "asked", "given", "told"),
    [
        ("lean fat", {}, Resources(1, 900), (None, 900)),
        ("huge debug", {}, Resources(1, 100), (100, None)),
        ("lean debug", {"memory_per_cpu_mib": 60}, Resources(1, 60), (60, None)),
        ("lean dear", {"memory_per_cpu_mib": 200}, Resources(2, 200), (100, None)),
    ],
)
def test_a_job_for_several_partitions_has_the_terms_of_the_one_that_runs_it(partitions, asked, given, told):
    site = Site(*PARTITIONS, cpus=4)
    job = site.run(partitions=tuple(partitions.split()), **asked)
    spec = site.job(job).spec
    assert (held(site, job), (spec.memory_per_cpu_mib, spec.memory_per_node_mib)) == (given, told)


@pytest.mark.parametrize(("asked", "memory_mib"), [({}, 900), ({"memory_per_cpu_mib": 100}, 100)])
def test_a_job_that_is_moved_gets_the_memory_of_its_new_partition_unless_it_named_some(asked, memory_mib):
    site = Site(*PARTITIONS)
    job = site.submit(**asked)
    change(site, job, partitions=("fat",))
    site.wait()
    assert held(site, job).memory_mib == memory_mib


@pytest.mark.parametrize(
    ("asked", "changes", "memory_mib"),
    [
        ({}, {"tres_per_node": "gres/gpu:2"}, 600),
        ({"tres_per_node": "gres/gpu:1"}, {"tres_per_node": None}, 100),
        ({"tres_per_node": "gres/gpu:1"}, {"memory_per_node_mib": 700}, 700),
        ({"tres_per_node": "gres/gpu:1", "mem_per_tres": "gres/gpu:50"}, {"memory_per_node_mib": 700}, 700),
        ({"tres_per_node": "gres/gpu:1"}, {"mem_per_tres": "gres/gpu:50"}, 50),
    ],
)
def test_memory_goes_by_cards_for_as_long_as_a_job_has_some_and_names_no_other(asked, changes, memory_mib):
    site = GpuSite("DefMemPerGPU=300")
    job = site.submit(**asked)
    change(site, job, **changes)
    site.wait()
    assert held(site, job).memory_mib == memory_mib


WIDE = {"cpus_per_task": 4, "min_cpus": 4, "min_cpus_per_node": 4, "num_tasks": None, "tres_per_task": "cpu=4"}


@pytest.mark.parametrize(
    ("asked", "changes", "follows"),
    [
        ({"num_tasks": 4, "min_cpus": 4}, {"num_tasks": 2}, {"cpus": 2}),
        ({"num_tasks": 4, "min_cpus": 4}, {"num_tasks": 2, "min_cpus": 3}, {"cpus": 3}),
        ({"num_tasks": 2, "min_cpus": 4}, {"num_tasks": 1}, {"cpus": 4}),
        (WIDE, {"cpus_per_task": 2}, {"cpus": 2, "min_cpus_per_node": 2, "tres_per_task": "cpu=2"}),
        (
            {"num_tasks": 4, "min_cpus": 4, "min_nodes": 2, "ntasks_per_node": 2},
            {"min_nodes": 1},
            {"cpus": 2, "num_tasks": 2},
        ),
    ],
)
def test_a_job_that_is_made_smaller_waits_for_less(asked, changes, follows):
    site = Site(cpus=4)
    spec = change(site, site.submit(**asked), **changes)
    assert {name: getattr(spec, name) for name in follows} == follows


@pytest.mark.parametrize(
    ("partitions", "asked", "runs", "nodes"),
    [
        ("two debug", {}, "debug", 1),
        ("two debug", {"num_tasks": 1}, "debug", 1),
        ("two debug", {"num_tasks": 4}, "two", 2),
        ("two debug", {"min_nodes": 2, "max_nodes": 2}, "two", 2),
        ("three two", {}, "two", 2),
    ],
)
def test_a_job_is_not_made_wider_for_one_of_its_partitions(partitions, asked, runs, nodes):
    site = Site("PartitionName=two Nodes=ALL MinNodes=2", "PartitionName=three Nodes=ALL MinNodes=3", nodes=3)
    job = site.job(site.run(partitions=tuple(partitions.split()), **{"num_tasks": None} | asked))
    assert (job.partition, len(job.node_names)) == (runs, nodes)
