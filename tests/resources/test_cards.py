"""The controller's rules for generic resources, beyond what the stories compare."""

import pytest

from flurm.bridge.shown.resources import job_resources
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.places import demand, devices, wanted
from flurm.core.places.wanted import ENFORCE_BINDING
from flurm.core.records.enums import Refusal
from flurm.core.records.gres import Device, Grant
from flurm.node import cpu_bind
from flurm.sched.plan import plan
from protocol.constants import NO_VAL, JobFlag, MessageType, ReservationFlag, SelectFlag, TaskDistribution
from protocol.messages import ReservationUpdate
from tests.bridge.importing import running, taken
from tests.resources.gpu_site import CARDS, FOUND, GpuSite
from tests.scheduling.site import ALICE, BOB
from tests.scheduling.test_reservations import listed


@pytest.mark.parametrize(
    ("asked", "refusal"),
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
def test_what_nobody_can_have_is_refused(asked, refusal):
    assert GpuSite().submit(**asked) is refusal


@pytest.mark.parametrize(
    ("asked", "changes", "cpus"),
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
def test_the_cpus_that_came_with_cards_go_with_them(asked, changes, cpus):
    """Newer clients add them up."""
    site = GpuSite()
    job = site.submit(**{"num_tasks": None, "cpus_per_tres": "gres/gpu:2"} | asked)
    site.do(c.UpdateJob(0, Target(job), spec_changes=changes, now_s=site.now_s))
    site.wait()
    assert site.job(job).allocation.held.cpus == cpus


@pytest.mark.parametrize(
    ("in_all", "on_a_node", "nodes", "then"),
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
def test_the_cards_in_all_follow_a_number_of_nodes_that_they_do_not_suit(in_all, on_a_node, nodes, then):
    site = GpuSite()
    job = site.submit(num_tasks=None, tres_per_job=in_all, tres_per_node=on_a_node)
    site.do(c.UpdateJob(0, Target(job), {"min_nodes": nodes[0], "max_nodes": nodes[1]}, now_s=site.now_s))
    site.wait()
    assert (len(site.job(job).node_names), site.job(job).spec.tres_per_job) == (nodes[0], then)


def test_no_card_is_given_out_before_its_node_has_told_of_it():
    site = GpuSite(found=None)
    job = site.gres("gpu")
    assert site.states(job) == "PENDING"
    site.register("g1", FOUND)
    assert site.cards(job) == [0]


def test_a_node_with_a_card_less_takes_no_job_until_it_has_all_again():
    site = GpuSite()
    first = site.gres("gpu")
    assert site.register("g1", FOUND[1:]).reason == "gres/gpu count reported lower than configured (3 < 4)"
    site.do(c.UpdateNode(now_s=site.now_s, user_id=0, names="g1", state="resume"))
    second = site.gres("gpu:a")
    assert site.states(first, second) == "RUNNING PENDING"
    assert site.register("g1", FOUND).reason is None and site.cards(second) == [1]


def test_cards_are_not_numbered_anew_under_a_job_and_their_loss_waits_for_an_administrator():
    site = GpuSite(gres="", found=CARDS)
    job = site.gres("gpu:4")
    node = site.register("g1", CARDS[:3])
    assert (node.found, node.reason) == (CARDS, "gres/gpu count changed and jobs are using them (4 != 3)")
    site.cancel(job)
    for _ in range(2):
        assert site.register("g1", CARDS[:3]).reason == "gres/gpu count reported lower than before (3 < 4)"
    site.do(c.UpdateNode(now_s=site.now_s, user_id=0, names="g1", state="resume"))
    assert site.cards(site.gres("gpu:3")) == [0, 1, 2]


def test_an_amount_that_is_taken_out_of_the_files_is_no_lost_card():
    site = GpuSite(gres="", found=(*CARDS, Device("disk", count=8)))
    assert site.register("g1", CARDS).reason is None


def test_a_node_that_declares_fewer_cards_than_it_has_gives_so_many():
    site = GpuSite(gres="Gres=gpu:b:1")
    assert site.cards(site.gres("gpu")) == [2]
    assert site.states(site.gres("gpu")) == "PENDING"


def test_linked_cards_go_together():
    links = (0, 0, 0, 4), (0, 0, 4, 0), (0, 4, 0, 0), (4, 0, 0, 0)
    site = GpuSite(gres="", found=tuple(Device("gpu", n, links=each) for n, each in enumerate(links)))
    site.gres("gpu")
    assert site.cards(site.gres("gpu:2")) == [1, 2]


def test_a_job_that_insists_waits_for_cores_near_its_card():
    site = GpuSite()
    site.gres("gpu:a", 4)
    assert site.states(site.gres("gpu:a", bit_flags=ENFORCE_BINDING), site.gres("gpu:a", 1, 5)) == "PENDING RUNNING"
    assert site.cards(site.gres("gpu:2", 8, on="g2", bit_flags=ENFORCE_BINDING)) == [0, 2]


def test_an_explicit_resource_does_not_come_with_a_whole_node():
    site = GpuSite(gres="", found=(CARDS[0], Device("key", is_explicit=True)))
    assert site.cards(site.gres("gpu", exclusive=0)) == [0]
    assert len(site.cards(site.gres("key", on="g2", exclusive=0))) == 2


def test_a_plan_that_was_overtaken_gives_no_card_twice():
    site = GpuSite()
    late = site.submit(tres_per_node="gres/gpu:4", required_nodes="g1")
    command = plan(site.cluster, [late], site.now_s).command(site.cluster, site.now_s)
    early = site.submit(tres_per_node="gres/shard:b:1", required_nodes="g1")
    site.do(plan(site.cluster, [early], site.now_s).command(site.cluster, site.now_s))
    site.do(command)
    assert site.states(early, late) == "RUNNING PENDING"


def test_cards_are_kept_for_the_job_that_is_promised_them_and_it_is_told_so():
    site = GpuSite()
    site.gres("gpu")
    wide = site.gres("gpu:4")
    assert site.states(site.gres("gpu", 1, 60), site.gres("gpu", 1, 5)) == "PENDING RUNNING"
    assert "4 gres/gpu" in site.why(wide)


def test_nobody_is_suspended_for_a_card_that_he_would_keep():
    site = GpuSite(
        "PreemptType=preempt/partition_prio", "PreemptMode=SUSPEND,GANG", "PartitionName=high Nodes=ALL PriorityTier=2"
    )
    assert site.states(site.gres("gpu:4", 8), site.gres("gpu", partition="high")) == "RUNNING PENDING"


def test_a_running_job_cannot_ask_for_others():
    site = GpuSite()
    update = c.UpdateJob(ALICE, Target(site.gres("gpu")), {"tres_per_node": "gres/gpu:2"}, now_s=site.now_s)
    assert site.do(update).code is Refusal.JOB_NOT_PENDING


def test_cards_count_for_priority_bills_and_the_limit_of_a_node():
    weights = "PartitionName=paid Nodes=ALL TRESBillingWeights=CPU=1,GRES/gpu=10"
    site = GpuSite(weights, "PriorityWeightTRES=GRES/gpu=800", "AccountingStorageEnforce=limits")
    job = site.gres("gpu:2", partition="paid")
    assert site.job(job).priority == 200
    site.wait(100)
    site.cancel(job)
    assert (site.cluster.usage[5][site.gpu], site.cluster.usage[5][5]) == (200, 2100)
    site.limit("physics", max_tres_pn={site.gpu: 3})
    assert site.reason(site.run(2, tres_per_job="gres/gpu:7")) == "AssocMaxGRESPerNode"


def test_cards_are_dealt_evenly_where_a_limit_on_each_node_wants_that():
    site = GpuSite("AccountingStorageEnforce=limits")
    site.limit("physics", max_tres_pn={site.gpu: 2})
    job = site.job(site.run(2, min_nodes=2, max_nodes=2, tres_per_job="gres/gpu:4"))
    assert [len(each.gres) for each in job.allocation.shares] == [2, 2]


def test_reserved_cards_are_for_the_reservations_jobs_and_these_have_no_others():
    site = GpuSite()
    unset = dict.fromkeys(("end_time", "node_cnt", "core_cnt", "max_start_delay", "purge_comp_time"), NO_VAL)
    asked = ReservationUpdate(
        name="r", users="root", node_list="g1", tres_str="gres/gpu=2,cpu=4", start_time=site.now_s, duration=60, **unset
    )
    site.ask(MessageType.REQUEST_CREATE_RESERVATION, asked, 0)
    inside = [site.gres("gpu", user=0, reservation="r") for _ in range(3)]
    assert site.states(*inside) == "RUNNING RUNNING PENDING"
    for job in inside[::-1]:
        site.cancel(job)
    assert site.states(*(site.gres("gpu", user=BOB) for _ in range(3))) == "RUNNING RUNNING PENDING"
    assert site.reserve("second", nodes="g1", plain={"gres": "gres/gpu=1"}).code is Refusal.NODES_BUSY


@pytest.mark.parametrize("where", [{"node_list": "g[1-2]"}, {"node_cnt": 2}])
@pytest.mark.parametrize(("each", "shown"), [("gres/gpu=2", "cpu=4,gres/gpu=4"), ("cpu=3", "cpu=6")])
def test_a_reservation_may_ask_for_so_much_on_each_of_its_nodes(where, each, shown):
    site = GpuSite()
    unset = dict.fromkeys(("end_time", "node_cnt", "core_cnt", "max_start_delay", "purge_comp_time"), NO_VAL)
    asked = {"tres_str": each, "flags": ReservationFlag.TRES_PER_NODE, "start_time": site.now_s, "duration": 60}
    site.ask(
        MessageType.REQUEST_CREATE_RESERVATION, ReservationUpdate(name="r", users="root", **unset | asked | where), 0
    )
    one, other = site.cluster.reservations["r"].cores.values()
    assert (one.bit_count(), listed(site, 0)[0].tres_str) == (other.bit_count(), shown)


def test_jobs_that_are_taken_over_from_slurmctld_keep_their_cards():
    job = running(70000, gres_detail_str=["gpu:a:2(IDX:0,3),gpu:b:0(IDX:),shard:3(0/4,3/4),scratch(CNT:5)"])
    assert taken([job]).cluster.nodes["n1"].used_gres == (
        Grant("gpu", 0, "a"), Grant("gpu", 3, "a"), Grant("scratch", count=5), Grant("shard", 1, count=3),
    )  # fmt: skip


@pytest.mark.parametrize(("used", "promised"), [(("gpu", 0), ("shard", 0)), (("mps", 0), ("mps", 1))])
def test_a_promise_opens_no_card_that_is_closed_now(used, promised):
    part = Device(*promised, count=4)
    assert devices.left((part,), (Grant(*promised, count=1),)) == (part.with_(count=3),)
    assert devices.left((part,), (Grant(*used, count=1), Grant(*promised, count=1))) == ()


def test_the_cores_flags_are_the_wires():
    assert (wanted.ENFORCE_BINDING, wanted.DISABLE_BINDING) == (JobFlag.GRES_ENFORCE_BIND, JobFlag.GRES_DISABLE_BIND)
    assert (demand.OVER_SOCKETS, demand.IN_BLOCKS) == (cpu_bind._OVER_SOCKETS, TaskDistribution.SOCKBLOCK)


def change(site, job_id, **changes):
    return site.do(c.UpdateJob(0, Target(job_id), changes, now_s=site.now_s))


@pytest.mark.parametrize(
    ("text", "refusal"),
    [("gpu:a:1", Refusal.INVALID_GRES_TYPE), ("shard:1", Refusal.INVALID_GRES), ("gpu:2", Refusal.INVALID_GRES)],
)
def test_an_update_that_contradicts_the_rest_of_the_request_is_refused(text, refusal):
    site = GpuSite()
    job_id = site.submit(tres_per_job="gres/gpu:3")
    assert change(site, job_id, tres_per_node=f"gres/{text}").code is refusal


def test_a_job_that_gives_up_its_cards_has_the_usual_memory_in_place_of_theirs():
    site = GpuSite("DefMemPerCPU=70")
    job_id = site.submit(tres_per_node="gres/gpu:1", mem_per_tres="gres/gpu:900")
    change(site, job_id, tres_per_node="gres/gpu:0")
    site.wait()
    assert site.job(job_id).allocation.held.memory_mib == 70


def cards_of(step):
    return [each.index for share in step.shares for each in share.gres]


def test_steps_that_say_nothing_of_cards_have_as_many_for_a_task_as_their_job():
    site = GpuSite()
    job = site.run(4, tres_per_task="gres/gpu:1", required_nodes="g1")
    assert [len(cards_of(site.step(job, num_tasks=n, cpus=n))) for n in (1, 2)] == [1, 2]
    assert cards_of(site.step(job, num_tasks=5, overcommit=True, overlap=True)) == [0, 1, 2, 3]


@pytest.mark.parametrize(("each", "cpus"), [(3, 6), (1, 2), (4, 6)])
def test_a_step_that_has_its_jobs_cards_has_the_cpus_that_come_with_them(each, cpus):
    site = GpuSite()
    job = site.gres("gpu:2", cpus_per_tres="gres/gpu:3")
    (share,) = site.step(job, whole_nodes=False, cpus_per_tres=f"gres/gpu:{each}").shares
    assert (len(share.gres), share.held.cpus, share.cores.bit_count()) == (2, cpus, cpus)


@pytest.mark.parametrize(("each", "memory_mib"), [(300, 600), (100, 200), (400, 600)])
def test_a_step_that_has_its_jobs_cards_has_the_memory_that_comes_with_them(each, memory_mib):
    site = GpuSite()
    job = site.gres("gpu:2", mem_per_tres="gres/gpu:300")
    assert site.step(job, mem_per_tres=f"gres/gpu:{each}").shares[0].held.memory_mib == memory_mib


def test_steps_get_what_is_not_consumed_however_large_it_is():
    site = GpuSite(gres="Gres=scratch:no_consume:24G", found=(Device("scratch", count=24 << 30),))
    job = site.run(2, tres_per_node="gres/scratch:20G", required_nodes="g1")
    steps = [site.step(job, whole_nodes=False, tres_per_node="gres/scratch:20G") for _ in range(2)]
    assert Refusal.INVALID_GRES not in steps
    assert [[grant.count for grant in step.shares[0].gres] for step in steps] == [[0], [0]]


def test_cards_for_a_node_go_before_the_jobs_for_a_task_where_both_cannot_hold():
    site = GpuSite()
    job = site.run(2, tres_per_task="gres/gpu=2", required_nodes="g1")
    assert cards_of(site.step(job, tres_per_node="gres:gpu:1", tres_per_task="gres:gpu:2")) == [0]
    assert site.step(job, tres_per_node="gres:gpu:1", tres_per_task="gres:gpu:3") is Refusal.INVALID_GRES


@pytest.mark.parametrize(
    ("words", "told"),
    [
        ("CR_Core_Memory", SelectFlag.CORE | SelectFlag.MEMORY),
        ("CR_CPU_Memory", SelectFlag.CPU | SelectFlag.MEMORY),
        ("CR_Socket,CR_LLN", SelectFlag.SOCKET | SelectFlag.LLN),
        ("CR_Core,CR_ONE_TASK_PER_CORE", SelectFlag.CORE | SelectFlag.ONE_TASK_PER_CORE),
    ],
)
def test_a_job_is_told_to_have_its_nodes_in_the_units_of_the_site(words, told):
    site = GpuSite(f"SelectTypeParameters={words}")
    assert job_resources(site.cluster, site.job(site.gres("gpu:1")), 1).cr_type == told
