"""Cards of several types in one request: the CPUs, memory and tasks that come with each add up."""

import pytest

from flurm.core.policy import tres
from flurm.core.records.enums import Refusal
from protocol.constants import NO_VAL, MessageType
from protocol.messages import ReservationUpdate
from tests.resources.gpu_site import GpuSite

TWO, THREE, FOUR, SIX = (f"gres/gpu:a:{a},gres/gpu:b:{b}" for a, b in ((1, 1), (2, 1), (2, 2), (3, 3)))


def cpus(each):
    return {"cpus_per_tres": f"gres/gpu:{each}"}


def memory(each_mib):
    return {"mem_per_tres": f"gres/gpu:{each_mib}"}


def started(site, **asked):
    job = site.submit(**{"num_tasks": None} | asked)
    site.wait()
    return site.job(job)


@pytest.mark.parametrize(
    ("asked", "on_each"),
    [
        ({"tres_per_node": THREE} | cpus(2), [6]),
        ({"tres_per_task": TWO, "num_tasks": 2} | cpus(2), [8]),
        ({"tres_per_job": FOUR} | cpus(3), [6, 6]),
        ({"tres_per_job": "gres/gpu:a:2", "tres_per_node": "gres/gpu:b:1"} | cpus(2), [6]),
    ],
    ids=str,
)
def test_every_card_comes_with_its_cpus(asked, on_each):
    assert [share.held.cpus for share in started(GpuSite(), **asked).allocation.shares] == on_each


@pytest.mark.parametrize(
    ("asked", "on_each"),
    [
        ({"tres_per_job": FOUR} | memory(400), [800, 800]),
        ({"tres_per_job": SIX} | memory(300), [900, 900]),
        ({"tres_per_task": TWO, "num_tasks": 2} | memory(300), [600, 600]),
    ],
    ids=str,
)
def test_cards_go_where_there_is_memory_for_them(asked, on_each):
    assert [share.held.memory_mib for share in started(GpuSite(), **asked).allocation.shares] == on_each


def test_a_node_with_memory_for_one_type_alone_is_passed_over():
    site = GpuSite()
    started(site, required_nodes="g1", memory_per_node_mib=500)
    assert started(site, tres_per_node=TWO, **memory(400)).node_names == ("g2",)


def test_more_cpus_than_a_node_has_are_refused():
    assert GpuSite().submit(tres_per_node=FOUR, **cpus(3)) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE


def test_limits_count_beforehand_what_the_job_will_have():
    site = GpuSite()
    job = started(site, tres_per_node=THREE, **cpus(2), **memory(100))
    about = site.cluster, job.spec, "debug"
    assert tres.asked_for(*about) == tres.given(*about, job.allocation)


@pytest.mark.parametrize("gres", [THREE, "gres/gpu:3,gres/scratch:1"])
def test_a_step_has_tasks_for_all_cards(gres):
    site, asked = GpuSite(), {"tres_per_node": gres, "ntasks_per_tres": 2, "num_tasks": 6}
    step = site.step(started(site, **asked).id, cpus=6, **asked)
    assert [share.tasks for share in step.shares] == [6]


def test_a_step_does_not_start_with_the_cpus_of_one_type():
    site = GpuSite()
    job = started(site, tres_per_node=TWO, **cpus(1), min_cpus=2)
    assert site.step(job.id, tres_per_node=TWO, **cpus(2)) is Refusal.INVALID_GRES


def test_the_cards_of_a_step_go_where_there_is_memory_for_them():
    site = GpuSite()
    job = started(site, tres_per_node=FOUR, min_nodes=2, memory_per_node_mib=900)
    step = site.step(job.id, num_tasks=2, cpus=2, min_nodes=2, max_nodes=2, tres_per_job=SIX, **memory(300))
    assert [len(share.gres) for share in step.shares] == [3, 3]


def test_the_cpus_of_a_reservation_are_for_all_of_its_cards():
    site = GpuSite("AccountingStorageTRES=gres/gpu,gres/gpu:a,gres/gpu:b")
    unset = dict.fromkeys(("end_time", "node_cnt", "core_cnt", "max_start_delay", "purge_comp_time"), NO_VAL)
    asked = {"tres_str": "gres/gpu:a=1,gres/gpu:b=1,cpu=4", "start_time": site.now_s, "duration": 60}
    site.ask(MessageType.REQUEST_CREATE_RESERVATION, ReservationUpdate(name="r", users="root", **unset | asked), 0)
    assert [each.bit_count() for each in site.cluster.reservations["r"].cores.values()] == [4]
