"""Commands with which a leader stores its progress, so that the next leader can continue."""

from flurm.core import commands as c
from flurm.core.records.jobs import UndeliveredSignal
from tests.support.core.world import World


def test_accounting_progress_never_moves_back():
    world = World()
    for index in (5, 9, 7):
        world.do(c.AccountingAcked(index, now_s=world.now_s))
    assert world.cluster.reported_index == 9


def test_undelivered_signals_are_replaced_per_node_and_only_for_the_current_run():
    world = World()
    job_id = world.start(min_nodes=2)
    for restarts, node, number in ((0, "n1", 10), (0, "n2", 10), (0, "n1", 12), (1, "n2", 15)):
        world.do(c.SetPendingSignals(job_id, restarts, node, (UndeliveredSignal(node, number),), now_s=world.now_s))
    assert world.job(job_id).pending_signals == (UndeliveredSignal("n2", 10), UndeliveredSignal("n1", 12))


def test_contact_with_the_submitter_is_stored_only_for_interactive_jobs():
    world = World()
    jobs = world.start(response_host="login", response_port=4000, notice_port=4001), world.start()
    for job_id in jobs:
        world.do(c.SubmitterSeen(job_id, "c2", now_s=world.now_s))
    assert [world.job(job_id).pinged_by for job_id in jobs] == ["c2", ""]
