"""GRES in reservations imported from slurmctld.

slurmctld reports only the number of reserved devices. FLURM selects the devices once the nodes have reported theirs.
"""

import pytest

from flurm.migrate.convert.reservations import convert_reservation
from protocol.messages import ReservationInfo
from protocol.messages.reservations import CoreSpec
from tests.support.resources.gpu_site import GpuSite
from tests.support.scheduling.site import BOB, list_reservations


def import_reservation(tres: str, site: GpuSite | None = None) -> GpuSite:
    site = site or GpuSite()
    info = ReservationInfo(
        name="r", users="root", node_list="g1", node_cnt=1, core_spec=[CoreSpec("g1", "4-7")], tres_str=tres,
        start_time=site.now_s, end_time=site.now_s + 3600,
    )  # fmt: skip
    site.cluster = site.cluster.with_(reservations=site.cluster.reservations.set("r", convert_reservation(info, 0, 0)))
    site.wait(1)
    return site


def test_reservation_jobs_get_exactly_the_reserved_gpus():
    site = import_reservation("cpu=4,gres/gpu=2")
    inside = [site.run_gres("gpu", user=0, reservation="r") for _ in range(3)]
    assert site.states(*inside) == "RUNNING RUNNING PENDING"
    for job in inside[::-1]:
        site.cancel(job)
    assert site.states(*(site.run_gres("gpu", user=BOB) for _ in range(3))) == "RUNNING RUNNING PENDING"
    assert (list_reservations(site, 0)[0].tres_str, site.cluster.reservations["r"].cores) == (
        "cpu=4,gres/gpu=2",
        {"g1": 0xF0},
    )


@pytest.mark.parametrize("tres", ["gres/gpu=2,gres/gpu:b=2", "gres/gpu:b=2"])
def test_typed_count_is_included_in_untyped_count(tres):
    assert [grant.type for grant in import_reservation(tres).cluster.reservations["r"].grants["g1"]] == ["b", "b"]


def test_reservation_selects_unused_gpus():
    site = GpuSite()
    other = site.run_gres("gpu:b:2", user=BOB)
    indexes = [grant.index for grant in import_reservation("gres/gpu=2", site).cluster.reservations["r"].grants["g1"]]
    assert sorted(indexes + site.gres_indexes(other)) == [0, 1, 2, 3]
