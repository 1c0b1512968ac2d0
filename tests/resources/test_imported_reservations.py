"""A slurmctld tells how many devices a reservation has, not which: they are chosen once its nodes have told theirs."""

import pytest

from flurm.bridge.importing.reservations import reservation_of
from protocol.messages import ReservationInfo
from protocol.messages.reservations import CoreSpec
from tests.resources.gpu_site import GpuSite
from tests.scheduling.site import BOB
from tests.scheduling.test_reservations import listed


def imported(tres: str, site: GpuSite | None = None) -> GpuSite:
    site = site or GpuSite()
    told = ReservationInfo(
        name="r", users="root", node_list="g1", node_cnt=1, core_spec=[CoreSpec("g1", "4-7")], tres_str=tres,
        start_time=site.now_s, end_time=site.now_s + 3600,
    )  # fmt: skip
    site.cluster = site.cluster.with_(reservations=site.cluster.reservations.set("r", reservation_of(told, 0, 0)))
    site.wait(1)
    return site


def test_its_cards_are_for_its_jobs_and_these_have_no_others():
    site = imported("cpu=4,gres/gpu=2")
    inside = [site.gres("gpu", user=0, reservation="r") for _ in range(3)]
    assert site.states(*inside) == "RUNNING RUNNING PENDING"
    for job in inside[::-1]:
        site.cancel(job)
    assert site.states(*(site.gres("gpu", user=BOB) for _ in range(3))) == "RUNNING RUNNING PENDING"
    assert (listed(site, 0)[0].tres_str, site.cluster.reservations["r"].cores) == ("cpu=4,gres/gpu=2", {"g1": 0xF0})


@pytest.mark.parametrize("tres", ["gres/gpu=2,gres/gpu:b=2", "gres/gpu:b=2"])
def test_the_count_of_a_type_is_part_of_that_of_its_name(tres):
    assert [each.type for each in imported(tres).cluster.reservations["r"].grants["g1"]] == ["b", "b"]


def test_it_takes_cards_that_no_other_job_is_on():
    site = GpuSite()
    other = site.gres("gpu:b:2", user=BOB)
    cards = [each.index for each in imported("gres/gpu=2", site).cluster.reservations["r"].grants["g1"]]
    assert sorted(cards + site.cards(other)) == [0, 1, 2, 3]
