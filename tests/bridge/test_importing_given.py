"""What slurmctld tells of a job mixes what its user asked for with what limits, defaults and plugins made of that."""

import pytest
from msgspec.structs import replace

from flurm.bridge.importing.states import node_of
from flurm.bridge.jobs.fields import form
from flurm.bridge.nodes.credentials import sluid_of
from flurm.bridge.shown.nodes import node_info
from flurm.bridge.shown.partitions import partition_info
from flurm.core.records.nodes import CREATED, Switch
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
from tests.bridge import importing
from tests.bridge.importing import running, site, taken, waiting
from tests.bridge.test_importing_living import kept

ONE_GPU = {"tres_per_job": "gres/gpu:1"}
BY_DEFAULT = {"mem_per_tres": "gpu:700", "cpus_per_tres": "gpu:3"}
"""What a job is told with once the scheduler has tried it in a partition with DefMemPerGPU and DefCpuPerGPU."""


def debug(**changes):
    cluster = site()
    return replace(partition_info(cluster, cluster.partitions["debug"]), **changes)


def spec_of(job, **told):
    for_gpus = debug(job_defaults_list=[JobDefaults(1, 3), JobDefaults(2, 700)])
    return taken([job], partitions=(for_gpus,), **told).cluster.jobs[70000].spec


@pytest.mark.parametrize("job", [waiting, running])
@pytest.mark.parametrize(("told", "cpus"), [
    ({"cpus_per_task": 3, "pn_min_memory": MEM_PER_CPU | 334}, 3),
    ({"cpus_per_task": 1}, None),
    ({"cpus_per_task": 3, "tres_per_task": "gres/gpu:1", **BY_DEFAULT}, None),
])  # fmt: skip
def test_cpus_that_a_limit_of_memory_or_a_plugin_has_given_each_task_stay(job, told, cpus):
    assert spec_of(job(70000, **told)).cpus_per_task == cpus


@pytest.mark.parametrize(("told", "tasks"), [
    ({"num_tasks": 3, "num_cpus": 3}, 3),
    ({"num_tasks": 2, "num_nodes": 1, "tres_alloc_str": "cpu=2,node=2"}, None),
])  # fmt: skip
def test_tasks_that_a_plugin_has_given_a_running_job_stay(told, tasks):
    assert spec_of(running(70000, **told)).num_tasks == tasks


@pytest.mark.parametrize("job", [waiting, running])
@pytest.mark.parametrize(("told", "memory"), [
    ({}, (None, None, "gres/gpu:700", True)),
    ({"pn_min_memory": 0, **BY_DEFAULT}, (None, None, "gres/gpu:700", True)),
    ({"pn_min_memory": 0, "partition": "long,debug"}, (100, None, None, True)),
    ({"pn_min_memory": 500, "bitflags": int(JobFlag.MEM_SET), **BY_DEFAULT}, (None, 500, None, False)),
    ({"pn_min_memory": 0, "bitflags": int(JobFlag.MEM_SET), **BY_DEFAULT}, (None, 0, None, False)),
    ({"pn_min_memory": 0, "mem_per_tres": "gres:gpu:900"}, (None, None, "gres:gpu:900", False)),
    ({"pn_min_memory": 0, "partition": "long"}, (None, 0, None, False)),
])  # fmt: skip
def test_a_default_for_gpus_is_not_taken_for_what_the_job_has_asked(job, told, memory):
    spec = spec_of(job(70000, **ONE_GPU, **told))
    assert (spec.memory_per_cpu_mib, spec.memory_per_node_mib, spec.mem_per_tres, spec.memory_is_default) == memory
    assert spec.cpus_per_tres is None


@pytest.mark.parametrize(("share_res", "whole_node", "asked"), [(NO_VAL8, 0, None), (0, 1, JobShared.NONE)])
def test_a_job_that_only_its_partition_makes_exclusive_is_not_so_in_another(share_res, whole_node, asked):
    known = kept({"details_share_res": share_res, "details_whole_node": whole_node})
    assert spec_of(waiting(70000, shared=JobShared.NONE), saved=known).exclusive == asked


def unsupported(**told):
    return [str(note) for note in taken(**told).differs if "does not support" in note.text]


def test_a_binding_that_was_set_at_run_time_comes_along():
    node = replace(node_info(site().node_at(0), None), cpu_bind=int(CpuBind.TO_CORES))
    cluster = taken(nodes=[node], partitions=[debug(cpu_bind=int(CpuBind.NONE))]).cluster
    assert (cluster.node_at(0).cpu_bind, cluster.partitions["debug"].cpu_bind) == (CpuBind.TO_CORES, CpuBind.NONE)


def test_what_flurm_would_have_refused_is_told():
    jobs = [waiting(70000), waiting(70001, reboot=1, mem_update_margin=10, mem_update_delay=5)]
    nodes = [replace(node_info(site().node_at(index), None), topology_str="a:b") for index in (0, 1)]
    partition = debug(flags=int(PartitionFlag.EXCLUSIVE_TOPO))
    ended = running(70002, job_state=3, reboot=1)
    assert unsupported(jobs=[*jobs, ended], nodes=nodes, partitions=[partition], saved=kept(resv_port_cnt=2)) == [
        "node n[1-2]: FLURM does not support setting the Topology of a node",
        "partition debug: FLURM does not support ExclusiveTopo",
        "job 70000: FLURM does not support --resv-ports",
        "job 70001: FLURM does not support --mem-update, --reboot",
    ]


def test_a_segment_that_only_job_state_has_is_told(monkeypatch):
    plain = site()
    blocks = plain.settings.with_(switches=(Switch("b1", nodes="n[1-4]", block_size=4),))
    monkeypatch.setattr(importing, "site", lambda: plain.with_(settings=blocks))
    told = unsupported(jobs=[waiting(70000), waiting(70001)], saved=kept({"details_segment_size": 2}))
    assert told == ["job 70000: FLURM does not support --segment"]


def test_jobs_are_named_that_would_wait_for_a_license_that_is_not_there(monkeypatch):
    plain = site()
    monkeypatch.setattr(importing, "site", lambda: plain.with_(settings=plain.settings.with_(licenses="cad:2")))
    jobs = [waiting(70000, licenses="power:3,cad"), running(70001, licenses="power:3")]
    others = [waiting(70002, licenses="cad:2,matlab@server"), running(70003, licenses="power", job_state=3)]
    lacking = "slurm.conf has no license power, and FLURM does not read resources.yaml"
    assert [(note.about, *note.text.split(": ")[:2]) for note in taken([*jobs, *others]).differs] == [
        ("job 70000", lacking, "the job stays pending until the license is added to Licenses"),
        ("job 70001", lacking, "if requeued, the job will stay pending until the license is added to Licenses"),
    ]


@pytest.mark.parametrize(
    ("told", "cores"), [({"core_spec_cnt": 1}, 0b10), ({"core_spec_cnt": 1, "cpu_spec_list": "0"}, 0b01)]
)
def test_a_node_that_was_created_keeps_what_is_not_for_jobs_and_what_its_daemon_does_not_name(told, cores):
    info = node_info(site().node_at(0), None)
    info = replace(
        info, name="d1", version=None, node_state=int(NodeStateFlag.DYNAMIC_NORM), mem_spec_limit=200, **told
    )
    node = taken(nodes=(info,)).cluster.nodes["d1"]
    assert (node.system_cores, node.system_memory_mib, node.declared.startswith(CREATED)) == (cores, 200, True)


@pytest.mark.parametrize(("selection", "asked"), [(("cr_one_task_per_core",), INFINITE16), ((), None)])
def test_any_number_of_tasks_on_a_core_was_asked_for_where_the_site_gives_one(selection, asked, monkeypatch):
    cluster = site()
    monkeypatch.setattr(importing, "site", lambda: cluster.with_(settings=cluster.settings.with_(selection=selection)))
    job = waiting(70000, boards_per_node=MultiCoreData(ntasks_per_core=INFINITE16))
    assert spec_of(job).ntasks_per_core == asked


def test_a_daemon_that_has_listed_the_systems_cores_goes_on_deciding_them():
    info = replace(node_info(site().node_at(0), None), name="d1", node_state=int(NodeStateFlag.DYNAMIC_NORM))
    node = taken(nodes=(replace(info, version="26.05.5", core_spec_cnt=1, cpu_spec_list="0"),)).cluster.nodes["d1"]
    assert (node.system_cores, node.declared.startswith(CREATED)) == (0b01, False)


def test_a_run_keeps_the_unique_id_under_which_its_nodes_have_seen_its_prolog():
    job = taken([running(70000, step_id=StepId(4711, 70000))]).cluster.jobs[70000]
    assert (sluid_of(job, Version.V26_05), sluid_of(job, Version.V24_11)) == (4711, 0)


def test_a_node_that_was_given_its_own_name_as_address_keeps_it():
    node = site().nodes["n1"].with_(address="10.0.0.1", hostname="old")
    after = node_of(replace(node_info(node, None), node_addr="n1", node_hostname="n1"), node, site())
    assert (after.address, after.hostname) == ("n1", "n1")


def test_a_container_is_shown_in_both_places_as_older_clients_keep_the_second():
    shown = form(spec_of(waiting(70000, container="/c")))
    assert (shown.container, shown.container__2) == ("/c", "/c")
