"""Jobs that were running when the controllers and the nodes lost power."""

import time
from types import SimpleNamespace

import pytest

from actors.jobs.timers import JobTimers, State
from actors.node_manager import NodeManager
from flurm.accounting.events.jobs import job_events
from flurm.config import Config
from flurm.controller.agent.node_rpcs import AgentTask, TaskKind, TaskRun
from flurm.controller.messages import Tick
from flurm.core import commands as c
from flurm.core.change_set import apply_tracked
from flurm.core.failover_grace import (
    MAX_OUTAGE_WAIT_S,
    NODE_GRACE_S,
    REGISTRATION_COMMIT_S,
    delays_usage_update,
    last_alive_s,
    unconfirmed_jobs,
)
from flurm.core.records.enums import JobState
from flurm.core.records.fault_tolerance import FaultTolerance, RunCause
from flurm.core.records.nodes import NodeFacts
from protocol.constants import MessageType
from tests.support.controller_environment import make_controller_env
from tests.support.core.world import World
from tests.support.scheduling.site import SchedulingSite

OUTAGE_S = 3 * 3600


class Outage(World):
    """A cluster whose controller has just returned from an outage that began while job `id` was running."""

    def __init__(self, *, is_flurm=True, retries=3, minutes=60):
        super().__init__(nodes=1, max_time_min=6000)
        self.facts = NodeFacts(
            cpus=2, real_memory_mib=1000, is_flurm=is_flurm, supervises_runs=is_flurm, unpacks_code=is_flurm
        )
        self.do(c.RegisterNode("n1", self.facts, now_s=self.now_s))
        self.id = self.start(time_limit_min=minutes, fault_tolerance=FaultTolerance(retries=retries))
        self.now_s = self.takeover_s = self.now_s + OUTAGE_S
        self.env = make_controller_env({"active_since_s": self.takeover_s}, config=Config(), node_uids={})
        self.env.clock = SimpleNamespace(time=lambda: self.now_s, monotonic=time.monotonic)

    def wait(self, seconds):
        """Advance the clock, run the time limit check and return the job's state."""
        self.now_s += seconds
        self.env.published.cluster = self.cluster
        manager = SimpleNamespace(
            published=self.env.published,
            cluster=self.cluster,
            now_s=lambda: self.now_s,
            monotonic_s=lambda: self.now_s,
            can_propose_periodic=True,
            propose=self.do,
        )
        JobTimers.handle(manager, Tick(), State())
        return self.state(self.id)

    def report(self, *jobs):
        self.env.published.registered_s["n1"] = self.now_s
        self.do(c.RegisterNode("n1", self.facts, jobs, since_s=self.now_s, now_s=self.now_s))

    def ping_type(self):
        return TaskRun(AgentTask(TaskKind.PING, "n1"), 0, self.cluster, self.env, print).advance().msg_type


@pytest.mark.parametrize("is_flurm", [True, False])
@pytest.mark.parametrize("returns", [True, False])
def test_job_is_retried_if_the_controller_boots_before_its_node(is_flurm, returns):
    world = Outage(is_flurm=is_flurm)
    world.do(c.NodesMissing(("n1",), now_s=world.now_s))
    assert world.wait(80) is JobState.RUNNING
    if returns:
        world.do(c.NodesResponded(("n1",), now_s=world.now_s))
        assert world.wait(1) is JobState.RUNNING
        world.report()
    else:
        world.do(c.NodesMissing(("n1",), down=True, now_s=world.now_s))
    job = world.job(world.id)
    assert (job.state, job.retries_used, job.runs[0].cause) == (JobState.PENDING, 1, RunCause.NODE_FAILURE)


def test_job_that_its_node_still_runs_times_out():
    world = Outage()
    assert world.ping_type() == MessageType.REQUEST_NODE_REGISTRATION_STATUS
    world.report(world.id)
    assert world.ping_type() == MessageType.REQUEST_PING
    assert world.wait(NODE_GRACE_S) is JobState.TIMEOUT


def test_registration_has_time_to_be_applied():
    world = Outage()
    world.wait(60)
    world.env.published.registered_s["n1"] = world.now_s
    assert (world.wait(0), world.wait(REGISTRATION_COMMIT_S)) == (JobState.RUNNING, JobState.TIMEOUT)


def test_wait_for_the_node_is_bounded():
    world = Outage()
    assert (world.wait(MAX_OUTAGE_WAIT_S - 1), world.wait(1)) == (JobState.RUNNING, JobState.TIMEOUT)


def test_job_without_retries_under_slurmd_times_out_as_in_slurm():
    assert Outage(is_flurm=False, retries=None).wait(NODE_GRACE_S) is JobState.TIMEOUT


def test_job_with_time_left_needs_no_confirmation():
    world = Outage(minutes=OUTAGE_S // 60 + 1)
    assert world.ping_type() == MessageType.REQUEST_PING
    assert unconfirmed_jobs(world.cluster, {}, world.takeover_s, world.now_s + 60) == set()


def start_before_outage():
    """Return a site with accounting whose leader has just taken over, a job on n1, and its last usage update."""
    site = SchedulingSite()
    job_id = site.run(minutes=600, required_nodes="n1", fault_tolerance=FaultTolerance(retries=1))
    site.wait(400)
    alive_s = site.cluster.priority_state.calculated_s
    site.now_s += OUTAGE_S
    return site, job_id, alive_s


@pytest.mark.parametrize("returns", [True, False])
def test_outage_is_not_run_time(returns):
    site, job_id, alive_s = start_before_outage()
    before, now_s = site.cluster, site.now_s
    assert last_alive_s(before, before.nodes["n1"], now_s, now_s) == alive_s > site.job(job_id).start_s
    facts = NodeFacts(cpus=2, real_memory_mib=before.nodes["n1"].real_memory_mib)
    command = (
        c.RegisterNode("n1", facts, since_s=now_s, now_s=now_s)
        if returns
        else c.NodesMissing(("n1",), down=True, now_s=now_s)
    )
    change = apply_tracked(before, command.with_(last_alive_s=alive_s))
    after = change.outcome.cluster
    assert (after.jobs[job_id].runs[0].end_s, after.usage, after.jobs_changed_s) == (alive_s, before.usage, now_s)
    assert next(job_events(before.jobs[job_id], after.jobs[job_id], change))[1].end_time == alive_s


def test_usage_update_waits_until_the_nodes_of_running_jobs_have_registered():
    site, _, _ = start_before_outage()
    since_s = site.now_s
    assert delays_usage_update(site.cluster, {"n2": since_s}, since_s, since_s + 80)
    assert delays_usage_update(site.cluster, {"n1": since_s}, since_s, since_s + NODE_GRACE_S - 1)
    assert not delays_usage_update(site.cluster, {"n1": since_s}, since_s, since_s + 80)
    assert not delays_usage_update(site.cluster, {}, since_s, since_s + MAX_OUTAGE_WAIT_S)


@pytest.mark.parametrize("case", ["failover", "no accounting"])
def test_run_is_backdated_only_after_an_outage_with_accounting(case):
    site, _, _ = start_before_outage()
    cluster, since_s = site.cluster, site.now_s - (OUTAGE_S if case == "failover" else 0)
    if case == "no accounting":
        cluster = cluster.with_(accounting=cluster.accounting.with_(backend="nobody"))
    assert last_alive_s(cluster, cluster.nodes["n1"], since_s, since_s) == 0
    assert not delays_usage_update(cluster, {}, since_s, since_s)


@pytest.mark.parametrize("has_registered", [False, True])
def test_leader_backdates_only_the_first_news_of_a_node(has_registered):
    site, _, alive_s = start_before_outage()
    env = make_controller_env({"active_since_s": site.now_s, "registered_s": {"n1": site.now_s * has_registered}})
    manager = SimpleNamespace(published=env.published, cluster=site.cluster, now_s=lambda: site.now_s)
    assert NodeManager._last_alive_s(manager, "n1") == (0 if has_registered else alive_s)
