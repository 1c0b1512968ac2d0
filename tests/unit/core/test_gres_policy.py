"""Shared GRES, per-socket counts and explicit GRES get the amounts that Slurm 26.05 gives."""

import pytest

from flurm.core.records.gres import gres_totals
from flurm.core.versions import NEWEST_VERSION
from tests.support.resources.gpu_site import DETECTED, GpuSite


@pytest.mark.keys("SelectTypeParameters.LL_SHARED_GRES")
def test_least_loaded_gpu_provides_shards():
    site = GpuSite("SelectTypeParameters=CR_Core,LL_SHARED_GRES")
    assert [site.gres_indexes(site.run_gres(f"shard:{n}"))[0] for n in (1, 1, 2, 1, 3, 1, 3)] == [0, 2, 1, 3, 0, 2, 3]


@pytest.mark.keys("SelectTypeParameters.MULTIPLE_SHARING_GRES_PJ")
def test_shards_of_a_job_and_its_step_span_gpus():
    site = GpuSite("SelectTypeParameters=CR_Core,MULTIPLE_SHARING_GRES_PJ")
    step = site.create_step(site.run_gres("shard:6"), tres_per_node="gres/shard:6")
    assert [grant.count for grant in step.shares[0].gres] == [4, 2]


def test_one_sharing_limits_shards_to_one_gpu():
    site = GpuSite(detected=tuple(e.with_(one_sharing=True) if e.name == "shard" else e for e in DETECTED))
    assert [site.job(site.run_gres("shard:3")).allocation is None for _ in range(2)] == [False, True]


@pytest.mark.old_machine_version
@pytest.mark.parametrize(
    ("version", "cpus", "gpus"), [(NEWEST_VERSION, 1, 1), (NEWEST_VERSION, 2, 2), (NEWEST_VERSION, 6, 2), (5, 6, 1)]
)
def test_gpus_per_socket_counts_allocated_sockets(version, cpus, gpus):
    site = GpuSite()
    site.cluster = site.cluster.with_(machine_version=version)
    job = site.run(cpus, tres_per_socket="gres/gpu:1", sockets_per_node=1, max_nodes=1)
    assert len(site.gres_indexes(job)) == gpus
    assert len(site.create_step(job, tres_per_socket="gres/gpu:1").shares[0].gres) == gpus


@pytest.mark.old_machine_version
@pytest.mark.parametrize(("version", "gpus"), [(NEWEST_VERSION, 4), (7, 1)])
@pytest.mark.parametrize(
    "request_fields", [{"tres_per_socket": "gres/gpu:1"}, {"tres_per_node": "gres/gpu:4"}], ids=str
)
def test_step_with_gpus_per_socket_sees_all_gpus_of_an_exclusive_job(request_fields, version, gpus):
    site = GpuSite()
    site.cluster = site.cluster.with_(machine_version=version)
    job = site.run(1, sockets_per_node=1, max_nodes=1, exclusive=0, **request_fields)
    grants = site.create_step(job, tres_per_socket="gres/gpu:1").shares[0].gres
    assert gres_totals(grants)["gpu"] == gpus


def test_step_that_repeats_gpus_per_socket_and_gres_sees_all_gpus_of_an_exclusive_job():
    site, request = GpuSite(), {"tres_per_socket": "gres/gpu:1", "tres_per_node": "gres/gpu:2"}
    job = site.run(1, sockets_per_node=1, max_nodes=1, exclusive=0, **request)
    assert gres_totals(site.create_step(job, **request).shares[0].gres)["gpu"] == 4


def test_exclusive_job_gets_only_the_requested_amount_of_explicit_gres():
    site = GpuSite(detected=tuple(e.with_(is_explicit=e.name == "scratch") for e in DETECTED))
    totals = gres_totals(site.job(site.run_gres("scratch:5", exclusive=0)).allocation.gres)
    assert (totals["scratch"], totals["gpu"]) == (5, 4)
