"""Defaults and derived fields are recomputed when a job's partition or request changes."""

import pytest

from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.resources import Resources
from tests.support.resources.gpu_site import GpuSite
from tests.support.scheduling.site import ALICE, SchedulingSite

PARTITIONS = (
    "PartitionName=lean Nodes=ALL DefMemPerCPU=10 MaxMemPerCPU=20 MinNodes=2 State=DOWN",
    "PartitionName=fat Nodes=ALL DefMemPerNode=900",
    "PartitionName=huge Nodes=ALL DefMemPerNode=5000",
    "PartitionName=dear Nodes=ALL MaxMemPerCPU=150",
)


def allocated_resources(site, job_id):
    return site.job(job_id).allocation.held


def update_job(site, job_id, **changes):
    """Update a job as Alice and return its new spec."""
    site.execute(c.UpdateJob(now_s=site.now_s, user_id=ALICE, target=Target(job_id), spec_changes=changes))
    return site.job(job_id).spec


@pytest.mark.parametrize(
    ("partitions", "options", "allocated", "memory_fields"),
    [
        ("lean fat", {}, Resources(1, 900), (None, 900)),
        ("huge debug", {}, Resources(1, 100), (100, None)),
        ("lean debug", {"memory_per_cpu_mib": 60}, Resources(1, 60), (60, None)),
        ("lean dear", {"memory_per_cpu_mib": 200}, Resources(2, 200), (100, None)),
    ],
)
def test_multi_partition_job_uses_defaults_of_selected_partition(partitions, options, allocated, memory_fields):
    site = SchedulingSite(*PARTITIONS, cpus=4)
    job = site.run(partitions=tuple(partitions.split()), **options)
    spec = site.job(job).spec
    assert (allocated_resources(site, job), (spec.memory_per_cpu_mib, spec.memory_per_node_mib)) == (
        allocated,
        memory_fields,
    )


@pytest.mark.parametrize(("options", "memory_mib"), [({}, 900), ({"memory_per_cpu_mib": 100}, 100)])
def test_moved_job_gets_new_default_memory_unless_explicit(options, memory_mib):
    site = SchedulingSite(*PARTITIONS)
    job = site.submit(**options)
    update_job(site, job, partitions=("fat",))
    site.wait()
    assert allocated_resources(site, job).memory_mib == memory_mib


@pytest.mark.parametrize(
    ("options", "changes", "memory_mib"),
    [
        ({}, {"tres_per_node": "gres/gpu:2"}, 600),
        ({"tres_per_node": "gres/gpu:1"}, {"tres_per_node": None}, 100),
        ({"tres_per_node": "gres/gpu:1"}, {"memory_per_node_mib": 700}, 700),
        ({"tres_per_node": "gres/gpu:1", "mem_per_tres": "gres/gpu:50"}, {"memory_per_node_mib": 700}, 700),
        ({"tres_per_node": "gres/gpu:1"}, {"mem_per_tres": "gres/gpu:50"}, 50),
    ],
)
def test_memory_per_gpu_applies_only_with_gpus_and_no_explicit_memory(options, changes, memory_mib):
    site = GpuSite("DefMemPerGPU=300")
    job = site.submit(**options)
    update_job(site, job, **changes)
    site.wait()
    assert allocated_resources(site, job).memory_mib == memory_mib


WIDE = {"cpus_per_task": 4, "min_cpus": 4, "min_cpus_per_node": 4, "num_tasks": None, "tres_per_task": "cpu=4"}


@pytest.mark.parametrize(
    ("options", "changes", "expected"),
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
def test_reducing_request_updates_derived_counts(options, changes, expected):
    site = SchedulingSite(cpus=4)
    spec = update_job(site, site.submit(**options), **changes)
    assert {name: getattr(spec, name) for name in expected} == expected


@pytest.mark.parametrize(
    ("partitions", "options", "runs_in", "nodes"),
    [
        ("two debug", {}, "debug", 1),
        ("two debug", {"num_tasks": 1}, "debug", 1),
        ("two debug", {"num_tasks": 4}, "two", 2),
        ("two debug", {"min_nodes": 2, "max_nodes": 2}, "two", 2),
        ("three two", {}, "two", 2),
    ],
)
def test_min_nodes_of_one_partition_does_not_widen_job(partitions, options, runs_in, nodes):
    site = SchedulingSite("PartitionName=two Nodes=ALL MinNodes=2", "PartitionName=three Nodes=ALL MinNodes=3", nodes=3)
    job = site.job(site.run(partitions=tuple(partitions.split()), **{"num_tasks": None} | options))
    assert (job.partition, len(job.node_names)) == (runs_in, nodes)
