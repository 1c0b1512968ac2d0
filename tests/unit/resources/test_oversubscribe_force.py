"""Exclusive jobs on GPU nodes in a partition with OverSubscribe=FORCE."""

from tests.support.resources.gpu_site import GpuSite

SHARED = "PartitionName=shared Nodes=g1 OverSubscribe=FORCE:3"
SMALL = {"partition": "shared", "memory_per_node_mib": 10}


def test_exclusive_job_gets_all_gpus_or_waits():
    site = GpuSite(SHARED)
    whole, sharing, second = site.run(exclusive=0, **SMALL), site.run(**SMALL), site.run(exclusive=0, **SMALL)
    assert site.states(whole, sharing, second) == "RUNNING RUNNING PENDING"
    assert site.gres_indexes(whole)[:4] == [0, 1, 2, 3]


def test_step_gets_no_unrequested_gpu():
    site = GpuSite(SHARED)
    assert not site.create_step(site.run(exclusive=0, **SMALL)).shares[0].gres
