"""Tests of how an import separates a job's request from values set by limits, defaults and plugins."""

import pytest
from msgspec.structs import replace

from flurm.bridge.info.nodes import node_info
from flurm.bridge.info.partitions import partition_info
from flurm.bridge.jobs.fields import spec_to_info
from flurm.bridge.nodes.credentials import sluid_of
from flurm.core.records.nodes import CREATED
from flurm.migrate.convert.nodes_partitions import convert_node
from protocol.constants import (
    INFINITE16,
    MEM_PER_CPU,
    NO_VAL8,
    CpuBind,
    JobFlag,
    JobShared,
    NodeStateFlag,
    PartitionFlag,
)
from protocol.messages import JobDefaults, MultiCoreData, StepId
from protocol.versions import Version
from tests.support.bridge import import_builders
from tests.support.bridge.import_builders import make_idle_cluster, pending_job_info, run_import, running_job_info
from tests.support.bridge.saved_jobs import make_saved_jobs

ONE_GPU = {"tres_per_job": "gres/gpu:1"}
GPU_DEFAULTS = {"mem_per_tres": "gpu:700", "cpus_per_tres": "gpu:3"}
"""Fields that slurmctld reports after it has tested a job in a partition with DefMemPerGPU and DefCpuPerGPU."""


def debug_partition_info(**changes):
    cluster = make_idle_cluster()
    return replace(partition_info(cluster, cluster.partitions["debug"]), **changes)


def import_spec(job, **overrides):
    """Import one job into a partition with per-GPU defaults and return its JobSpec."""
    partition = debug_partition_info(job_defaults_list=[JobDefaults(1, 3), JobDefaults(2, 700)])
    return run_import([job], partitions=(partition,), **overrides).cluster.jobs[70000].spec


@pytest.mark.parametrize("job", [pending_job_info, running_job_info])
@pytest.mark.parametrize(("fields", "cpus"), [
    ({"cpus_per_task": 3, "pn_min_memory": MEM_PER_CPU | 334}, 3),
    ({"cpus_per_task": 1}, None),
    ({"cpus_per_task": 3, "tres_per_task": "gres/gpu:1", **GPU_DEFAULTS}, None),
])  # fmt: skip
def test_cpus_per_task_set_by_memory_limit_or_plugin_is_preserved(job, fields, cpus):
    assert import_spec(job(70000, **fields)).cpus_per_task == cpus


@pytest.mark.parametrize(("fields", "tasks"), [
    ({"num_tasks": 3, "num_cpus": 3}, 3),
    ({"num_tasks": 2, "num_nodes": 1, "tres_alloc_str": "cpu=2,node=2"}, None),
])  # fmt: skip
def test_task_count_set_by_plugin_is_preserved_for_running_job(fields, tasks):
    assert import_spec(running_job_info(70000, **fields)).num_tasks == tasks


@pytest.mark.parametrize("job", [pending_job_info, running_job_info])
@pytest.mark.parametrize(("fields", "memory"), [
    ({}, (None, None, "gres/gpu:700", True)),
    ({"pn_min_memory": 0, **GPU_DEFAULTS}, (None, None, "gres/gpu:700", True)),
    ({"pn_min_memory": 0, "partition": "long,debug"}, (100, None, None, True)),
    ({"pn_min_memory": 500, "bitflags": int(JobFlag.MEM_SET), **GPU_DEFAULTS}, (None, 500, None, False)),
    ({"pn_min_memory": 0, "bitflags": int(JobFlag.MEM_SET), **GPU_DEFAULTS}, (None, 0, None, False)),
    ({"pn_min_memory": 0, "mem_per_tres": "gres:gpu:900"}, (None, None, "gres:gpu:900", False)),
    ({"pn_min_memory": 0, "partition": "long"}, (None, 0, None, False)),
])  # fmt: skip
def test_gpu_defaults_are_not_imported_as_explicit_requests(job, fields, memory):
    spec = import_spec(job(70000, **ONE_GPU, **fields))
    assert (spec.memory_per_cpu_mib, spec.memory_per_node_mib, spec.mem_per_tres, spec.memory_is_default) == memory
    assert spec.cpus_per_tres is None


@pytest.mark.parametrize(("share_res", "whole_node", "expected"), [(NO_VAL8, 0, None), (0, 1, JobShared.NONE)])
def test_partition_exclusivity_is_not_imported_as_job_request(share_res, whole_node, expected):
    saved_jobs = make_saved_jobs({"details_share_res": share_res, "details_whole_node": whole_node})
    assert import_spec(pending_job_info(70000, shared=JobShared.NONE), saved=saved_jobs).exclusive == expected


def unsupported_notes(**overrides):
    return [str(note) for note in run_import(**overrides).differences if "does not support" in note.text]


def test_cpu_bind_set_at_runtime_is_imported():
    node = replace(node_info(make_idle_cluster().node_at(0), None), cpu_bind=int(CpuBind.TO_CORES))
    cluster = run_import(nodes=[node], partitions=[debug_partition_info(cpu_bind=int(CpuBind.NONE))]).cluster
    assert (cluster.node_at(0).cpu_bind, cluster.partitions["debug"].cpu_bind) == (CpuBind.TO_CORES, CpuBind.NONE)


def test_unsupported_options_are_noted():
    jobs = [pending_job_info(70000), pending_job_info(70001, reboot=1, mem_update_margin=10, mem_update_delay=5)]
    nodes = [replace(node_info(make_idle_cluster().node_at(index), None), topology_str="a:b") for index in (0, 1)]
    partition = debug_partition_info(flags=int(PartitionFlag.EXCLUSIVE_TOPO))
    ended = running_job_info(70002, job_state=3, reboot=1)
    assert unsupported_notes(
        jobs=[*jobs, ended], nodes=nodes, partitions=[partition], saved=make_saved_jobs(resv_port_cnt=2)
    ) == [
        "node n[1-2]: FLURM does not support Topology=a:b (topology a is not defined)",
        "job 70001: FLURM does not support --mem-update, --reboot without RebootProgram",
    ]


def test_block_options_are_imported():
    cluster = run_import(
        jobs=[pending_job_info(70000), pending_job_info(70001, segment_size=4)],
        partitions=[debug_partition_info(flags=int(PartitionFlag.EXCLUSIVE_TOPO))],
        saved=make_saved_jobs({"details_segment_size": 2}),
    ).cluster
    assert [cluster.jobs[job_id].spec.segment_size for job_id in (70000, 70001)] == [2, 4]
    assert cluster.partitions["debug"].exclusive_topo


def test_jobs_that_need_unconfigured_license_are_noted(monkeypatch):
    cluster = make_idle_cluster()
    monkeypatch.setattr(
        import_builders, "make_idle_cluster", lambda: cluster.with_(settings=cluster.settings.with_(licenses="cad:2"))
    )
    jobs = [pending_job_info(70000, licenses="power:3,cad"), running_job_info(70001, licenses="power:3")]
    others = [
        pending_job_info(70002, licenses="cad:2,matlab@server"),
        running_job_info(70003, licenses="power", job_state=3),
    ]
    message = "slurm.conf has no license power, and FLURM does not read resources.yaml"
    assert [(note.about, *note.text.split(": ")[:2]) for note in run_import([*jobs, *others]).differences] == [
        ("job 70000", message, "the job stays pending until the license is added to Licenses"),
        ("job 70001", message, "if requeued, the job will stay pending until the license is added to Licenses"),
    ]


@pytest.mark.parametrize(
    ("fields", "cores"), [({"core_spec_cnt": 1}, 0b10), ({"core_spec_cnt": 1, "cpu_spec_list": "0"}, 0b01)]
)
def test_created_node_keeps_specialized_resources_and_definition(fields, cores):
    info = node_info(make_idle_cluster().node_at(0), None)
    info = replace(
        info, name="d1", version=None, node_state=int(NodeStateFlag.DYNAMIC_NORM), mem_spec_limit=200, **fields
    )
    node = run_import(nodes=(info,)).cluster.nodes["d1"]
    assert (node.system_cores, node.system_memory_mib, node.declared.startswith(CREATED)) == (cores, 200, True)


@pytest.mark.parametrize(("selection", "expected"), [(("cr_one_task_per_core",), INFINITE16), ((), None)])
def test_unlimited_ntasks_per_core_is_explicit_under_one_task_per_core(selection, expected, monkeypatch):
    cluster = make_idle_cluster()
    monkeypatch.setattr(
        import_builders,
        "make_idle_cluster",
        lambda: cluster.with_(settings=cluster.settings.with_(selection=selection)),
    )
    job = pending_job_info(70000, boards_per_node=MultiCoreData(ntasks_per_core=INFINITE16))
    assert import_spec(job).ntasks_per_core == expected


def test_specialized_cores_of_registered_node_stay_under_daemon_control():
    info = replace(
        node_info(make_idle_cluster().node_at(0), None), name="d1", node_state=int(NodeStateFlag.DYNAMIC_NORM)
    )
    node = run_import(nodes=(replace(info, version="26.05.5", core_spec_cnt=1, cpu_spec_list="0"),)).cluster.nodes["d1"]
    assert (node.system_cores, node.declared.startswith(CREATED)) == (0b01, False)


def test_running_job_keeps_its_sluid():
    job = run_import([running_job_info(70000, step_id=StepId(4711, 70000))]).cluster.jobs[70000]
    assert (sluid_of(job, Version.V26_05), sluid_of(job, Version.V24_11)) == (4711, 0)


def test_node_address_reset_to_node_name_is_imported():
    node = make_idle_cluster().nodes["n1"].with_(address="10.0.0.1", hostname="old")
    after = convert_node(replace(node_info(node, None), node_addr="n1", node_hostname="n1"), node, make_idle_cluster())
    assert (after.address, after.hostname) == ("n1", "n1")


def test_container_is_reported_in_both_fields_for_older_clients():
    info = spec_to_info(import_spec(pending_job_info(70000, container="/c")))
    assert (info.container, info.container__2) == ("/c", "/c")
