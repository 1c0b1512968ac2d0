"""The controller's GRES rules that the recorded scenarios do not cover."""

import pytest

from flurm.bridge.info.resources import job_resources
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import Refusal
from flurm.core.records.gres import Device, Grant
from flurm.core.select import demand, gres_select, request
from flurm.core.select.request import ENFORCE_BINDING
from flurm.node import cpu_bind
from flurm.sched.plan import plan
from protocol.constants import NO_VAL, JobFlag, MessageType, ReservationFlag, SelectFlag, TaskDistribution
from protocol.messages import ReservationUpdate
from tests.support.bridge.import_builders import run_import, running_job_info
from tests.support.resources.gpu_site import DETECTED, GPUS, GpuSite
from tests.support.scheduling.site import ALICE, BOB, list_reservations


@pytest.mark.parametrize(
    ("requested", "refusal"),
    [
        ({"tres_per_node": "gres/gpu:a:b:1"}, Refusal.INVALID_GRES),
        ({"tres_per_node": "gres/gpu,gres/shard"}, Refusal.INVALID_GRES),
        ({"tres_per_node": "gres/gpu:2", "tres_per_job": "gres/gpu:3"}, Refusal.INVALID_GRES),
        ({"tres_per_node": "gres/gpu:1", "tres_per_task": "gres/gpu=2"}, Refusal.INVALID_GRES),
        ({"tres_per_node": "gres/gpu:a", "tres_per_job": "gres/gpu"}, Refusal.INVALID_GRES_TYPE),
        ({"tres_per_node": "gres/shard:5"}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"tres_per_node": f"gres/gpu:{'9' * 500}"}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
        ({"tres_per_job": "gres/gpu:1", "min_nodes": 2}, Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE),
    ],
)
def test_invalid_or_unsatisfiable_gres_request_is_rejected(requested, refusal):
    assert GpuSite().submit(**requested) is refusal


@pytest.mark.parametrize(
    ("requested", "changes", "cpus"),
    [
        ({"tres_per_node": "gres/gpu:2", "min_cpus": 4}, {"tres_per_node": "gres/gpu:1"}, 2),
        ({"tres_per_node": "gres/gpu:2", "min_cpus": 4}, {"tres_per_node": "gres/gpu:3"}, 6),
        ({"tres_per_node": "gres/gpu:2", "min_cpus": 4}, {"tres_per_node": "gres/gpu:0"}, 1),
        ({"tres_per_node": "gres/gpu:2", "min_cpus": 4}, {"tres_per_node": "gres/gpu:1", "min_cpus": 3}, 3),
        ({"tres_per_node": "gres/gpu:2", "min_cpus": 5}, {"tres_per_node": "gres/gpu:1"}, 5),
        ({"tres_per_node": "gres/gpu:2", "min_cpus": 8, "min_nodes": 2}, {"min_nodes": 1}, 4),
        ({"tres_per_job": "gres/gpu:4", "min_cpus": 8}, {"cpus_per_tres": "gres/gpu:1"}, 4),
        ({"tres_per_job": "gres/gpu:4", "min_cpus": 8, "num_tasks": 3}, {"tres_per_job": "gres/gpu:1"}, 3),
    ],
    ids=str,
)
def test_cpus_derived_from_gpus_are_recomputed_on_update(requested, changes, cpus):
    """Newer clients add the CPUs of all GPUs into min_cpus."""
    site = GpuSite()
    job = site.submit(**{"num_tasks": None, "cpus_per_tres": "gres/gpu:2"} | requested)
    site.execute(c.UpdateJob(0, Target(job), spec_changes=changes, now_s=site.now_s))
    site.wait()
    assert site.job(job).allocation.held.cpus == cpus


@pytest.mark.parametrize(
    ("per_job", "per_node", "nodes", "expected"),
    [
        ("gres/gpu:1", None, (2, 2), "gres/gpu:2"),
        ("gres:gpu:a:1", None, (2, 2), "gres:gpu:a:2"),
        ("gres/gpu", None, (2, 2), "gres/gpu:2"),
        ("gres/gpu=4", None, (2, 2), "gres/gpu=4"),
        ("gres/gpu:2", "gres/gpu:2", (2, 2), "gres/gpu:4"),
        ("gres/gpu:4", "gres/gpu:2", (1, 1), "gres/gpu:2"),
        ("gres/gpu:4", "gres/gpu:2", (2, 3), "gres/gpu:4"),
    ],
)
def test_total_gpus_adjust_to_incompatible_node_count_update(per_job, per_node, nodes, expected):
    site = GpuSite()
    job = site.submit(num_tasks=None, tres_per_job=per_job, tres_per_node=per_node)
    site.execute(c.UpdateJob(0, Target(job), {"min_nodes": nodes[0], "max_nodes": nodes[1]}, now_s=site.now_s))
    site.wait()
    assert (len(site.job(job).node_names), site.job(job).spec.tres_per_job) == (nodes[0], expected)


def test_gpu_is_not_allocated_before_node_reports_it():
    site = GpuSite(detected=None)
    job = site.run_gres("gpu")
    assert site.states(job) == "PENDING"
    site.register("g1", DETECTED)
    assert site.gres_indexes(job) == [0]


def test_node_with_missing_gpu_takes_no_jobs_until_it_returns():
    site = GpuSite()
    first = site.run_gres("gpu")
    assert site.register("g1", DETECTED[1:]).reason == "gres/gpu count reported lower than configured (3 < 4)"
    site.execute(c.UpdateNode(now_s=site.now_s, user_id=0, names="g1", state="resume"))
    second = site.run_gres("gpu:a")
    assert site.states(first, second) == "RUNNING PENDING"
    assert site.register("g1", DETECTED).reason is None and site.gres_indexes(second) == [1]


def test_lost_gpu_is_not_renumbered_under_job_and_needs_resume():
    site = GpuSite(gres="", detected=GPUS)
    job = site.run_gres("gpu:4")
    node = site.register("g1", GPUS[:3])
    assert (node.reported_gres, node.reason) == (GPUS, "gres/gpu count changed and jobs are using them (4 != 3)")
    site.cancel(job)
    for _ in range(2):
        assert site.register("g1", GPUS[:3]).reason == "gres/gpu count reported lower than before (3 < 4)"
    site.execute(c.UpdateNode(now_s=site.now_s, user_id=0, names="g1", state="resume"))
    assert site.gres_indexes(site.run_gres("gpu:3")) == [0, 1, 2]


def test_removed_count_only_gres_is_not_treated_as_lost_device():
    site = GpuSite(gres="", detected=(*GPUS, Device("disk", count=8)))
    assert site.register("g1", GPUS).reason is None


def test_only_declared_gpus_are_allocated():
    site = GpuSite(gres="Gres=gpu:b:1")
    assert site.gres_indexes(site.run_gres("gpu")) == [2]
    assert site.states(site.run_gres("gpu")) == "PENDING"


def test_linked_gpus_are_allocated_together():
    links = (0, 0, 0, 4), (0, 0, 4, 0), (0, 4, 0, 0), (4, 0, 0, 0)
    site = GpuSite(gres="", detected=tuple(Device("gpu", n, links=row) for n, row in enumerate(links)))
    site.run_gres("gpu")
    assert site.gres_indexes(site.run_gres("gpu:2")) == [1, 2]


def test_enforce_binding_waits_for_cores_near_gpu():
    site = GpuSite()
    site.run_gres("gpu:a", 4)
    assert (
        site.states(site.run_gres("gpu:a", bit_flags=ENFORCE_BINDING), site.run_gres("gpu:a", 1, 5))
        == "PENDING RUNNING"
    )
    assert site.gres_indexes(site.run_gres("gpu:2", 8, on="g2", bit_flags=ENFORCE_BINDING)) == [0, 2]


def test_explicit_gres_is_not_included_in_exclusive_allocation():
    site = GpuSite(gres="", detected=(GPUS[0], Device("key", is_explicit=True)))
    assert site.gres_indexes(site.run_gres("gpu", exclusive=0)) == [0]
    assert len(site.gres_indexes(site.run_gres("key", on="g2", exclusive=0))) == 2


def test_stale_plan_does_not_allocate_gpu_twice():
    site = GpuSite()
    late = site.submit(tres_per_node="gres/gpu:4", required_nodes="g1")
    command = plan(site.cluster, [late], site.now_s).command(site.cluster, site.now_s)
    early = site.submit(tres_per_node="gres/shard:b:1", required_nodes="g1")
    site.execute(plan(site.cluster, [early], site.now_s).command(site.cluster, site.now_s))
    site.execute(command)
    assert site.states(early, late) == "RUNNING PENDING"


def test_backfill_reserves_gpus_for_blocked_job_and_explains_it():
    site = GpuSite()
    site.run_gres("gpu")
    wide = site.run_gres("gpu:4")
    assert site.states(site.run_gres("gpu", 1, 60), site.run_gres("gpu", 1, 5)) == "PENDING RUNNING"
    assert "4 gres/gpu" in site.explain(wide)


def test_job_is_not_suspended_for_gpu_that_it_would_keep():
    site = GpuSite(
        "PreemptType=preempt/partition_prio", "PreemptMode=SUSPEND,GANG", "PartitionName=high Nodes=ALL PriorityTier=2"
    )
    assert site.states(site.run_gres("gpu:4", 8), site.run_gres("gpu", partition="high")) == "RUNNING PENDING"


def test_running_job_cannot_change_gres():
    site = GpuSite()
    update = c.UpdateJob(ALICE, Target(site.run_gres("gpu")), {"tres_per_node": "gres/gpu:2"}, now_s=site.now_s)
    assert site.execute(update).code is Refusal.JOB_NOT_PENDING


def test_gpus_count_for_priority_billing_and_per_node_limit():
    weights = "PartitionName=paid Nodes=ALL TRESBillingWeights=CPU=1,GRES/gpu=10"
    site = GpuSite(weights, "PriorityWeightTRES=GRES/gpu=800", "AccountingStorageEnforce=limits")
    job = site.run_gres("gpu:2", partition="paid")
    assert site.job(job).priority == 200
    site.wait(100)
    site.cancel(job)
    assert (site.cluster.usage[5][site.gpu], site.cluster.usage[5][5]) == (200, 2100)
    site.set_limits("physics", max_tres_pn={site.gpu: 3})
    assert site.reason(site.run(2, tres_per_job="gres/gpu:7")) == "AssocMaxGRESPerNode"


def test_gpus_are_spread_evenly_to_satisfy_per_node_limit():
    site = GpuSite("AccountingStorageEnforce=limits")
    site.set_limits("physics", max_tres_pn={site.gpu: 2})
    job = site.job(site.run(2, min_nodes=2, max_nodes=2, tres_per_job="gres/gpu:4"))
    assert [len(share.gres) for share in job.allocation.shares] == [2, 2]


def test_reservation_jobs_get_exactly_the_reserved_gpus():
    site = GpuSite()
    unset = dict.fromkeys(("end_time", "node_cnt", "core_cnt", "max_start_delay", "purge_comp_time"), NO_VAL)
    requested = ReservationUpdate(
        name="r", users="root", node_list="g1", tres_str="gres/gpu=2,cpu=4", start_time=site.now_s, duration=60, **unset
    )
    site.send_rpc(MessageType.REQUEST_CREATE_RESERVATION, requested, 0)
    inside = [site.run_gres("gpu", user=0, reservation="r") for _ in range(3)]
    assert site.states(*inside) == "RUNNING RUNNING PENDING"
    for job in inside[::-1]:
        site.cancel(job)
    assert site.states(*(site.run_gres("gpu", user=BOB) for _ in range(3))) == "RUNNING RUNNING PENDING"
    assert site.reserve("second", nodes="g1", plain={"gres": "gres/gpu=1"}).code is Refusal.NODES_BUSY


@pytest.mark.parametrize("placement", [{"node_list": "g[1-2]"}, {"node_cnt": 2}])
@pytest.mark.parametrize(("per_node", "expected"), [("gres/gpu=2", "cpu=4,gres/gpu=4"), ("cpu=3", "cpu=6")])
def test_reservation_accepts_tres_per_node(placement, per_node, expected):
    site = GpuSite()
    unset = dict.fromkeys(("end_time", "node_cnt", "core_cnt", "max_start_delay", "purge_comp_time"), NO_VAL)
    requested = {"tres_str": per_node, "flags": ReservationFlag.TRES_PER_NODE, "start_time": site.now_s, "duration": 60}
    site.send_rpc(
        MessageType.REQUEST_CREATE_RESERVATION,
        ReservationUpdate(name="r", users="root", **unset | requested | placement),
        0,
    )
    first, second = site.cluster.reservations["r"].cores.values()
    assert (first.bit_count(), list_reservations(site, 0)[0].tres_str) == (second.bit_count(), expected)


def test_imported_jobs_keep_their_gpus():
    job = running_job_info(70000, gres_detail_str=["gpu:a:2(IDX:0,3),gpu:b:0(IDX:),shard:3(0/4,3/4),scratch(CNT:5)"])
    assert run_import([job]).cluster.nodes["n1"].used_gres == (
        Grant("gpu", 0, "a"), Grant("gpu", 3, "a"), Grant("scratch", count=5), Grant("shard", 1, count=3),
    )  # fmt: skip


@pytest.mark.parametrize(("used", "reserved"), [(("gpu", 0), ("shard", 0)), (("mps", 0), ("mps", 1))])
def test_backfill_reservation_does_not_free_currently_blocked_device(used, reserved):
    device = Device(*reserved, count=4)
    assert gres_select.available_devices((device,), (Grant(*reserved, count=1),)) == (device.with_(count=3),)
    assert gres_select.available_devices((device,), (Grant(*used, count=1), Grant(*reserved, count=1))) == ()


def test_core_flag_values_match_protocol():
    assert (request.ENFORCE_BINDING, request.DISABLE_BINDING) == (JobFlag.GRES_ENFORCE_BIND, JobFlag.GRES_DISABLE_BIND)
    assert (demand.SOCKET_DIST_MASK, demand.SOCKET_DIST_BLOCK) == (
        cpu_bind._SOCKET_DISTRIBUTION_MASK,
        TaskDistribution.SOCKBLOCK,
    )


def update_job(site, job_id, **changes):
    return site.execute(c.UpdateJob(0, Target(job_id), changes, now_s=site.now_s))


@pytest.mark.parametrize(
    ("text", "refusal"),
    [("gpu:a:1", Refusal.INVALID_GRES_TYPE), ("shard:1", Refusal.INVALID_GRES), ("gpu:2", Refusal.INVALID_GRES)],
)
def test_update_conflicting_with_existing_gres_is_rejected(text, refusal):
    site = GpuSite()
    job_id = site.submit(tres_per_job="gres/gpu:3")
    assert update_job(site, job_id, tres_per_node=f"gres/{text}").code is refusal


def test_removing_gpus_replaces_mem_per_gpu_with_default_memory():
    site = GpuSite("DefMemPerCPU=70")
    job_id = site.submit(tres_per_node="gres/gpu:1", mem_per_tres="gres/gpu:900")
    update_job(site, job_id, tres_per_node="gres/gpu:0")
    site.wait()
    assert site.job(job_id).allocation.held.memory_mib == 70


def step_gres_indexes(step):
    return [grant.index for share in step.shares for grant in share.gres]


def test_step_without_gpu_options_inherits_gpus_per_task():
    site = GpuSite()
    job = site.run(4, tres_per_task="gres/gpu:1", required_nodes="g1")
    assert [len(step_gres_indexes(site.create_step(job, num_tasks=n, cpus=n))) for n in (1, 2)] == [1, 2]
    assert step_gres_indexes(site.create_step(job, num_tasks=5, overcommit=True, overlap=True)) == [0, 1, 2, 3]


@pytest.mark.parametrize(("per_gpu", "cpus"), [(3, 6), (1, 2), (4, 6)])
def test_step_with_inherited_gpus_applies_cpus_per_gpu(per_gpu, cpus):
    site = GpuSite()
    job = site.run_gres("gpu:2", cpus_per_tres="gres/gpu:3")
    (share,) = site.create_step(job, whole_nodes=False, cpus_per_tres=f"gres/gpu:{per_gpu}").shares
    assert (len(share.gres), share.held.cpus, share.cores.bit_count()) == (2, cpus, cpus)


@pytest.mark.parametrize(("per_gpu_mib", "memory_mib"), [(300, 600), (100, 200), (400, 600)])
def test_step_with_inherited_gpus_applies_mem_per_gpu(per_gpu_mib, memory_mib):
    site = GpuSite()
    job = site.run_gres("gpu:2", mem_per_tres="gres/gpu:300")
    assert site.create_step(job, mem_per_tres=f"gres/gpu:{per_gpu_mib}").shares[0].held.memory_mib == memory_mib


def test_steps_share_no_consume_gres_of_any_size():
    site = GpuSite(gres="Gres=scratch:no_consume:24G", detected=(Device("scratch", count=24 << 30),))
    job = site.run(2, tres_per_node="gres/scratch:20G", required_nodes="g1")
    steps = [site.create_step(job, whole_nodes=False, tres_per_node="gres/scratch:20G") for _ in range(2)]
    assert Refusal.INVALID_GRES not in steps
    assert [[grant.count for grant in step.shares[0].gres] for step in steps] == [[0], [0]]


def test_step_gpus_per_node_overrides_conflicting_inherited_gpus_per_task():
    site = GpuSite()
    job = site.run(2, tres_per_task="gres/gpu=2", required_nodes="g1")
    assert step_gres_indexes(site.create_step(job, tres_per_node="gres:gpu:1", tres_per_task="gres:gpu:2")) == [0]
    assert site.create_step(job, tres_per_node="gres:gpu:1", tres_per_task="gres:gpu:3") is Refusal.INVALID_GRES


@pytest.mark.parametrize(
    ("parameters", "expected"),
    [
        ("CR_Core_Memory", SelectFlag.CORE | SelectFlag.MEMORY),
        ("CR_CPU_Memory", SelectFlag.CPU | SelectFlag.MEMORY),
        ("CR_Socket,CR_LLN", SelectFlag.SOCKET | SelectFlag.LLN),
        ("CR_Core,CR_ONE_TASK_PER_CORE", SelectFlag.CORE | SelectFlag.ONE_TASK_PER_CORE),
    ],
)
def test_job_resources_report_configured_cr_type(parameters, expected):
    site = GpuSite(f"SelectTypeParameters={parameters}")
    assert job_resources(site.cluster, site.job(site.run_gres("gpu:1")), 1).cr_type == expected
