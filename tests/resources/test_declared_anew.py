"""What jobs hold of a node stays theirs, and is shown, when its Gres line changes under them."""

import pytest

from flurm.bridge.shown.gres import used_on
from flurm.core.records.gres import Device, declared
from tests.core.test_changed_files import reconfigure
from tests.resources.gpu_site import GpuSite

TWO_CARDS = (Device("gpu", 0), Device("gpu", 1))


def site_with(gres, found=None):
    return GpuSite(gres=f"Gres={gres}", found=found or declared(gres))


def declare(site, gres, found=None):
    line = f"NodeName=g[1-2] Sockets=2 CoresPerSocket=4 RealMemory=1000 Gres={gres}"
    reconfigure(site, "AccountingStorageTRES=gres/gpu", line)
    return site.register("g1", found or declared(gres))


@pytest.mark.parametrize(
    ("before", "held", "after", "shown"),
    [
        ("gpu:2", "gpu:2", "gpu:a:1,gpu:b:1", "gpu:a:1,gpu:b:1"),
        ("gpu:a:2", "gpu:a:2", "gpu:a:1,gpu:b:1", "gpu:a:1,gpu:b:1"),
        ("gpu:a:2,gpu:b:1", "gpu:a:2", "gpu:a:1,gpu:b:2", "gpu:a:1,gpu:b:1"),
        ("gpu:a:1,gpu:b:1", "gpu:2", "gpu:a:3", "gpu:a:2"),
        ("gpu:a:1,gpu:b:1", "gpu:2", "gpu:2", "gpu:2"),
        ("gpu:a:2", "gpu:2", "gpu:c:3", "gpu:c:2"),
    ],
)
def test_a_counted_resource_is_not_given_twice(before, held, after, shown):
    site = site_with(before)
    site.gres(held, 1, 5)
    assert used_on(declare(site, after)) == shown
    free, others = sum(each.count for each in declared(after)) - 2, [site.gres("gpu:1") for _ in range(2)]
    assert site.states(*others).count("RUNNING") == free
    site.wait(300)
    assert site.states(*others) == "RUNNING RUNNING"


def test_counted_gpus_that_become_cards_give_no_shards_while_they_are_held():
    site = site_with("gpu:2")
    site.gres("gpu:2")
    declare(site, "gpu:2,shard:8", (*TWO_CARDS, *(each.with_(name="shard", count=4) for each in TWO_CARDS)))
    assert site.states(site.gres("shard:1")) == "PENDING"


def test_a_promise_of_one_type_keeps_nobody_from_another():
    site = site_with("gpu:a:1,gpu:b:1")
    jobs = site.gres("gpu:a:1", 1, 5), site.gres("gpu:a:1", 1, 5), site.gres("gpu:b:1", 1, 60)
    assert site.states(*jobs) == "RUNNING PENDING RUNNING"


def test_cards_that_get_a_type_are_still_shown_as_used():
    site = site_with("gpu:2", TWO_CARDS)
    site.gres("gpu:1")
    assert used_on(declare(site, "gpu:a:2", TWO_CARDS)) == "gpu:a:1(IDX:0)"
    node = site.register("g1", tuple(each.with_(type="a") for each in TWO_CARDS))
    assert node.reason == "gres/gpu types changed and jobs are using them"


def test_the_shards_of_a_type_are_shown_for_its_cards_alone():
    found = [
        Device(name, at, type=kind, count=n) for name, n in (("gpu", 1), ("shard", 4)) for at, kind in enumerate("ab")
    ]
    site = site_with("gpu:a:1,gpu:b:1,shard:8", tuple(found))
    site.gres("shard:3")
    assert used_on(site.cluster.nodes["g1"]).endswith("shard:a:3(3/4),shard:b:0(0/4)")


@pytest.mark.parametrize(
    ("gres", "found", "asked", "shown"),
    [
        ("gpu:2", TWO_CARDS, "gpu:1", "gpu:1"),
        ("gpu:2", tuple(each.with_(cores=0xF) for each in TWO_CARDS), "gpu:1", "gpu:1(IDX:0)"),
        (
            "gpu:2,shard:8", (*TWO_CARDS, *(each.with_(name="shard", count=4) for each in TWO_CARDS)),
            "shard:3", "gpu:0(IDX:N/A),shard:3(3/4,0/4)",
        ),
    ],
)  # fmt: skip
def test_cards_without_a_type_are_told_apart_where_they_have_cores_or_parts(gres, found, asked, shown):
    site = site_with(gres, found)
    site.gres(asked)
    assert used_on(site.cluster.nodes["g1"]) == shown


@pytest.mark.parametrize(("asked", "count"), [("50GB", 50 * 10**9), ("5GiB", 5 << 30), ("2kb", 2000), ("3G", 3 << 30)])
def test_an_amount_may_have_a_unit_of_bytes(asked, count):
    site = site_with("scratch:200GB")
    assert [each.count for each in site.cluster.nodes["g1"].devices] == [200 * 10**9]
    assert [each.count for each in site.job(site.gres(f"scratch:{asked}")).allocation.gres] == [count]


def test_of_a_gpu_such_a_word_is_the_type():
    site = site_with("gpu:80gb,gpu:40gb:2")
    assert [(each.type, each.count) for each in site.job(site.gres("gpu:80gb")).allocation.gres] == [("80gb", 1)]
