"""Running jobs keep their GRES, and it is shown as used, when the node's Gres setting changes."""

import pytest

from flurm.bridge.info.gres import format_gres_used
from flurm.core.records.gres import Device, parse_node_gres
from tests.support.resources.gpu_site import GpuSite
from tests.support.scheduling.site import reconfigure

TWO_GPUS = (Device("gpu", 0), Device("gpu", 1))


def site_with(gres, detected=None):
    return GpuSite(gres=f"Gres={gres}", detected=detected or parse_node_gres(gres))


def reconfigure_gres(site, gres, detected=None):
    line = f"NodeName=g[1-2] Sockets=2 CoresPerSocket=4 RealMemory=1000 Gres={gres}"
    reconfigure(site, "AccountingStorageTRES=gres/gpu", line)
    return site.register("g1", detected or parse_node_gres(gres))


@pytest.mark.parametrize(
    ("before", "held", "after", "expected"),
    [
        ("gpu:2", "gpu:2", "gpu:a:1,gpu:b:1", "gpu:a:1,gpu:b:1"),
        ("gpu:a:2", "gpu:a:2", "gpu:a:1,gpu:b:1", "gpu:a:1,gpu:b:1"),
        ("gpu:a:2,gpu:b:1", "gpu:a:2", "gpu:a:1,gpu:b:2", "gpu:a:1,gpu:b:1"),
        ("gpu:a:1,gpu:b:1", "gpu:2", "gpu:a:3", "gpu:a:2"),
        ("gpu:a:1,gpu:b:1", "gpu:2", "gpu:2", "gpu:2"),
        ("gpu:a:2", "gpu:2", "gpu:c:3", "gpu:c:2"),
    ],
)
def test_count_only_gres_is_not_allocated_twice(before, held, after, expected):
    site = site_with(before)
    site.run_gres(held, 1, 5)
    assert format_gres_used(reconfigure_gres(site, after)) == expected
    free, others = (
        sum(device.count for device in parse_node_gres(after)) - 2,
        [site.run_gres("gpu:1") for _ in range(2)],
    )
    assert site.states(*others).count("RUNNING") == free
    site.wait(300)
    assert site.states(*others) == "RUNNING RUNNING"


def test_held_count_only_gpus_offer_no_shards_after_becoming_devices():
    site = site_with("gpu:2")
    site.run_gres("gpu:2")
    reconfigure_gres(site, "gpu:2,shard:8", (*TWO_GPUS, *(device.with_(name="shard", count=4) for device in TWO_GPUS)))
    assert site.states(site.run_gres("shard:1")) == "PENDING"


def test_backfill_reservation_of_one_type_does_not_block_another():
    site = site_with("gpu:a:1,gpu:b:1")
    jobs = site.run_gres("gpu:a:1", 1, 5), site.run_gres("gpu:a:1", 1, 5), site.run_gres("gpu:b:1", 1, 60)
    assert site.states(*jobs) == "RUNNING PENDING RUNNING"


def test_gpus_that_gain_a_type_are_still_shown_as_used():
    site = site_with("gpu:2", TWO_GPUS)
    site.run_gres("gpu:1")
    assert format_gres_used(reconfigure_gres(site, "gpu:a:2", TWO_GPUS)) == "gpu:a:1(IDX:0)"
    node = site.register("g1", tuple(device.with_(type="a") for device in TWO_GPUS))
    assert node.reason == "gres/gpu types changed and jobs are using them"


def test_typed_shards_are_shown_only_for_gpus_of_that_type():
    detected = [
        Device(name, index, type=gpu_type, count=n)
        for name, n in (("gpu", 1), ("shard", 4))
        for index, gpu_type in enumerate("ab")
    ]
    site = site_with("gpu:a:1,gpu:b:1,shard:8", tuple(detected))
    site.run_gres("shard:3")
    assert format_gres_used(site.cluster.nodes["g1"]).endswith("shard:a:3(3/4),shard:b:0(0/4)")


@pytest.mark.parametrize(
    ("gres", "detected", "requested", "expected"),
    [
        ("gpu:2", TWO_GPUS, "gpu:1", "gpu:1"),
        ("gpu:2", tuple(device.with_(cores=0xF) for device in TWO_GPUS), "gpu:1", "gpu:1(IDX:0)"),
        (
            "gpu:2,shard:8", (*TWO_GPUS, *(device.with_(name="shard", count=4) for device in TWO_GPUS)),
            "shard:3", "gpu:0(IDX:N/A),shard:3(3/4,0/4)",
        ),
    ],
)  # fmt: skip
def test_untyped_gpus_show_indexes_if_they_have_cores_or_shards(gres, detected, requested, expected):
    site = site_with(gres, detected)
    site.run_gres(requested)
    assert format_gres_used(site.cluster.nodes["g1"]) == expected


@pytest.mark.parametrize(
    ("requested", "count"), [("50GB", 50 * 10**9), ("5GiB", 5 << 30), ("2kb", 2000), ("3G", 3 << 30)]
)
def test_gres_count_accepts_byte_units(requested, count):
    site = site_with("scratch:200GB")
    assert [device.count for device in site.cluster.nodes["g1"].devices] == [200 * 10**9]
    assert [device.count for device in site.job(site.run_gres(f"scratch:{requested}")).allocation.gres] == [count]


def test_size_like_gpu_suffix_is_parsed_as_type():
    site = site_with("gpu:80gb,gpu:40gb:2")
    assert [(device.type, device.count) for device in site.job(site.run_gres("gpu:80gb")).allocation.gres] == [
        ("80gb", 1)
    ]
