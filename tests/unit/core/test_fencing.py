"""The leader's side of fencing: who gets a lease, and when a job may run again."""

import pytest

from flurm.core import commands as c
from flurm.core import snapshot
from flurm.core.effects import Done
from flurm.core.fencing.grants import GrantTable
from flurm.core.fencing.leases import Entitlement
from flurm.core.jobs.targets import Target
from flurm.core.jobs.timers import find_due_work
from flurm.core.records.enums import JobState, NodeFlag, Refusal
from flurm.core.records.fault_tolerance import FaultTolerance, RunCause
from flurm.core.records.nodes import Node, NodeFacts, Partition
from flurm.core.restore import prepare_restored_state
from tests.support.core.world import ROOT, World

FENCE = FaultTolerance(fence=True)
EXPIRY_S = 12


class Leader(World):
    """A cluster with a running fenced job whose nodes have just renewed, and the leader's grant table."""

    def __init__(self, options=FENCE, **spec):
        super().__init__(nodes=3)
        self.elect()
        self.job_id = self.start(fault_tolerance=options, **spec)
        self.lease_id = self.cluster.leases[self.job_id].id
        for name in self.job(self.job_id).node_names:
            self.renew(name)

    def register(self, name, cpus=2):
        facts = NodeFacts(cpus=cpus, real_memory_mib=1000, is_flurm=True, supervises_runs=True)
        self.do(c.RegisterNode(now_s=self.now_s, name=name, facts=facts))

    def elect(self):
        self.table = GrantTable(self.cluster, self.now_s)

    def renew(self, name, holder="boot", frozen_s=0):
        return [kind for _, kind in self.table.renew(self.cluster, name, holder, {self.lease_id: frozen_s}, self.now_s)]

    def release(self, name, holder="boot"):
        self.table.release(self.cluster, name, holder, [self.lease_id])

    def advance(self, seconds, renewing=()):
        for _ in range(seconds):
            self.now_s += 1
            for name in renewing:
                self.renew(name)
            self.work = self.table.check(self.cluster, self.now_s, self.now_s)
            assert all(self.do(command) == Done() for command in self.work.commands)

    def seconds_until_pending(self):
        start_s = self.now_s
        while not self.job(self.job_id).is_pending:
            assert self.job_id not in self.schedule() and self.now_s < start_s + 100
            self.advance(1)
        return self.now_s - start_s


def requeue(world):
    world.requeue(world.job_id)
    world.finish_epilogs(world.job_id)


def set_down(world):
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n1", state="down", reason="test"))


def miss_heartbeats(world):
    world.do(c.NodesMissing(("n1",), down=True, now_s=world.now_s))


def remove_node_and_shorten_lease(world):
    set_down(world)
    nodes = (Node(name="n2", index=0, cpus=2, real_memory_mib=1000),)
    partitions = (Partition(name="debug", nodes="ALL", is_default=True),)
    settings = world.cluster.settings.with_(fence_lease_s=2)
    world.do(c.Configure(now_s=world.now_s, settings=settings, nodes=nodes, partitions=partitions, fingerprint="2"))
    assert "n1" not in world.cluster.nodes


def preempt(world):
    preemption = c.Preemption(job_id=world.job_id, restarts=0, preemptor_id=world.submit(), mode="CANCEL")
    world.do(c.ApplyPlan(now_s=world.now_s, preemptions=(preemption,)))
    assert world.state(world.job_id) is JobState.PREEMPTED
    requeue(world)


def fail_and_retry(world):
    world.end(world.job_id, status=256)


def complete_and_requeue(world):
    world.end(world.job_id)
    requeue(world)


@pytest.mark.parametrize(
    "end_run",
    [requeue, set_down, miss_heartbeats, remove_node_and_shorten_lease, preempt, fail_and_retry, complete_and_requeue],
)
def test_every_rerun_waits_for_an_unreleased_lease(end_run):
    world = Leader(FENCE.with_(retries=1) if end_run is fail_and_retry else FENCE)
    end_run(world)
    assert world.seconds_until_pending() == EXPIRY_S


def test_released_lease_does_not_delay_the_rerun():
    world = Leader()
    requeue(world)
    world.release("n1")
    assert world.seconds_until_pending() == 1


def test_release_does_not_cover_another_host_with_the_same_node_name():
    world = Leader()
    world.renew("n1", holder="other")
    requeue(world)
    world.release("n1", holder="other")
    assert world.seconds_until_pending() == EXPIRY_S


def test_new_leader_waits_out_a_whole_lease():
    world = Leader()
    set_down(world)
    world.advance(EXPIRY_S - 1)
    world.cluster = snapshot.load(snapshot.dump(world.cluster))
    world.elect()
    assert world.seconds_until_pending() == EXPIRY_S


def test_lease_lasts_through_termination_and_no_longer():
    world = Leader()
    assert (world.renew("n1"), world.renew("n2"), world.renew("unknown")) == ([Entitlement.CURRENT], [], [])
    world.requeue(world.job_id)
    assert world.renew("n1") == [Entitlement.ENDING]
    world.finish_epilogs(world.job_id)
    assert world.renew("n1") == []


def test_renewals_need_no_log_entry():
    world = Leader()
    entries = len(world.log)
    world.advance(60, renewing=["n1"])
    assert len(world.log) == entries


def test_expiry_is_a_node_failure_for_the_fenced_job_alone():
    world = Leader(min_nodes=2)
    other = world.start(required_nodes="n2")
    world.advance(EXPIRY_S, renewing=["n1"])
    assert [(run.cause, run.failed_nodes) for run in world.job(world.job_id).runs] == [(RunCause.NODE_FAILURE, ("n2",))]
    assert world.renew("n1") == []
    assert world.state(other) is JobState.RUNNING and world.node("n2").flags & NodeFlag.NO_RESPOND


def test_no_kill_job_continues_without_the_expired_node():
    world = Leader(min_nodes=2, kill_on_node_fail=False)
    world.advance(2 * EXPIRY_S, renewing=["n1"])
    assert (world.renew("n1"), world.renew("n2")) == ([Entitlement.CURRENT], [])


def test_stalled_leader_neither_blames_the_nodes_nor_times_the_job_out():
    world = Leader(time_limit_min=1)
    world.now_s += 100
    world.advance(EXPIRY_S)
    due = find_due_work(world.cluster, world.now_s)
    assert due.timed_out and not due.without_limits_of(world.work.maybe_frozen).timed_out


def test_frozen_time_extends_the_limit_once_and_survives_an_update():
    world = Leader(min_nodes=2, time_limit_min=5)
    start_s = world.now_s
    world.now_s += 100
    for name in ("n1", "n2", "n1"):
        world.renew(name, frozen_s=90)
        world.advance(1)
    assert world.job(world.job_id).end_s == start_s + 300 + 90
    world.update(world.job_id, time_limit_min=4)
    assert world.job(world.job_id).end_s == start_s + 240 + 90


def test_freeze_during_a_suspension_is_not_credited():
    world = Leader()
    world.do(c.SuspendJob(now_s=world.now_s, user_id=ROOT, target=Target(world.job_id), resumes=False))
    suspended = world.job(world.job_id)
    world.do(c.CreditFrozenTime(world.lease_id, 50, now_s=world.now_s + 60))
    assert world.job(world.job_id) == suspended


def test_commands_for_an_earlier_run_change_nothing():
    world = Leader()
    requeue(world)
    world.seconds_until_pending()
    assert world.schedule() == [world.job_id]
    before = world.cluster
    world.do(c.CloseLease(world.lease_id, now_s=world.now_s))
    world.do(c.LeaseExpired(world.lease_id, ("n1",), now_s=world.now_s))
    world.do(c.CreditFrozenTime(world.lease_id, 5, now_s=world.now_s))
    assert world.cluster.with_(version=before.version) == before


def test_restored_state_withholds_leases_until_those_of_the_replaced_state_have_expired():
    world = Leader()
    replaced = world.cluster.with_(settings=world.cluster.settings.with_(fence_lease_s=20))
    world.cluster = prepare_restored_state(world.cluster, replaced)
    world.elect()
    world.advance(22)
    assert world.cluster.lease_hold_s
    world.advance(2)
    assert not world.cluster.lease_hold_s and world.state(world.job_id) is JobState.RUNNING


def test_fenced_job_is_rejected_if_all_nodes_run_slurmd():
    assert World().submit_rejected(fault_tolerance=FENCE) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE


@pytest.mark.parametrize("probe_s", [5, EXPIRY_S], ids=["probe first", "expiry first"])
def test_node_that_misses_probe_and_renewal_costs_one_retry_after_its_lease(probe_s):
    world = Leader(FENCE.with_(retries=3), min_nodes=2)
    world.do(c.BatchEnded(now_s=world.now_s, job_id=world.job_id, node="n1", exit_status=256, probe_nodes=True))
    assert world.job(world.job_id).unconfirmed_cause is not None
    world.advance(probe_s, renewing=["n1"])
    world.do(c.NodesProbed(world.job_id, 0, ("n2",), (), now_s=world.now_s))
    world.finish_epilogs(world.job_id)
    world.release("n1")
    assert world.seconds_until_pending() == max(1, EXPIRY_S - probe_s)
    job = world.job(world.job_id)
    assert (job.retries_used, [run.cause for run in job.runs]) == (1, [RunCause.NODE_FAILURE])
