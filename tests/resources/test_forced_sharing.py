"""Jobs that ask for whole nodes with cards, in a partition with OverSubscribe=FORCE."""

from tests.resources.gpu_site import GpuSite

SHARED = "PartitionName=shared Nodes=g1 OverSubscribe=FORCE:3"
SMALL = {"partition": "shared", "memory_per_node_mib": 10}


def test_the_node_comes_with_all_its_cards_or_not_at_all():
    site = GpuSite(SHARED)
    whole, beside, second = site.run(exclusive=0, **SMALL), site.run(**SMALL), site.run(exclusive=0, **SMALL)
    assert site.states(whole, beside, second) == "RUNNING RUNNING PENDING"
    assert site.cards(whole)[:4] == [0, 1, 2, 3]


def test_a_step_gets_no_card_that_nobody_has_asked_for():
    site = GpuSite(SHARED)
    assert not site.step(site.run(exclusive=0, **SMALL)).shares[0].gres
