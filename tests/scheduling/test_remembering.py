"""What a pass keeps for the next saves time, and decides nothing."""

from hypothesis import given
from hypothesis import strategies as st

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import Done
from flurm.sched import likeness
from flurm.sched.plan import plan
from flurm.sched.queue import queue_order
from tests.scheduling.site import ALICE, BOB, Site, spec_of
from tests.scheduling.test_properties import seeded


def update(site, command, name, **changes):
    assert site.do(command(0, name, changes=changes, now_s=site.now_s)) == Done()


EVENTS = {
    "a job": lambda site, n: site.submit(n, 10 * n, ALICE),
    "a job of another": lambda site, n: site.submit(2 * n, 30, BOB, qos="thin"),
    "a job with a feature": lambda site, n: site.submit(n, 20, BOB, features="fast"),
    "a job with no limit": lambda site, n: site.submit(n, None, ALICE),
    "time": lambda site, n: site.wait(600 * n),
    "a limit": lambda site, n: site.limit("physics", max_jobs=n),
    "a limit of nodes": lambda site, n: site.limit("arts", max_tres_pj={4: n}),
    "a partition's time": lambda site, n: update(site, c.UpdatePartition, "debug", max_time_min=15 * n),
    "a partition's QOS": lambda site, n: update(site, c.UpdatePartition, "debug", deny_qos="thin" * (n % 2)),
    "a feature": lambda site, n: update(site, c.UpdateNode, f"n{n}", features=("fast",)),
    "a reservation": lambda site, n: site.reserve(f"r{n}", in_s=300 * n, minutes=10, nodes=f"n{n}"),
}


@seeded
@given(st.lists(st.tuples(st.sampled_from(sorted(EVENTS)), st.integers(1, 3)), min_size=10, max_size=30))
def test_a_pass_that_remembers_decides_as_one_from_nothing(events):
    site, passes = Site("AccountingStorageEnforce=limits", "NodeName=n4 Features=fast", nodes=3), []
    site.qos("thin", usage_thres=0.4)
    for name, n in events:
        EVENTS[name](site, n)
        passes.append((site.cluster, site.now_s, plan(site.cluster, queue_order(site.cluster, site.now_s), site.now_s)))
    for cluster, now_s, decided in passes:
        stranger = snapshot.load(snapshot.dump(cluster))
        likeness.likenesses(waiting=0)
        assert plan(stranger, queue_order(stranger, now_s), now_s) == decided


def test_specs_are_let_go_when_their_jobs_have_left_the_queue():
    known = likeness.likenesses(waiting=0)
    assert len({known[spec_of(cpus)].asking for cpus in range(1, 11)}) == 10
    assert len(likeness.likenesses(waiting=5)) == 10
    assert len(likeness.likenesses(waiting=4)) == 0
