"""The scheduler engine's handling of rejected plans and failing plugins, and its pacing of cycles."""

import queue

import pytest
from immutables import Map

from actors.scheduler_engine import SchedulerEngine
from flurm.bridge.info.stats import Counters
from flurm.config import Config
from flurm.controller import messages as m
from flurm.core.commands import DecayUsage, PendingUpdate, RecalculatePriorities, StartDecision
from flurm.core.effects import Done
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Allocation
from flurm.core.records.nodes import Node
from flurm.otp import SIMPLE_ONE_FOR_ONE, Child, GenServer, NoReply, Ok, Reply, Supervisor, System
from flurm.raft.effects import RejectReason
from flurm.sched.pacing import CyclePacing, next_cycle_time_s
from flurm.sched.plan import Plan
from flurm.sched.results import Progress
from tests.support.controller_environment import make_controller_env
from tests.support.scheduling.site import SchedulingSite
from tests.support.waiting import wait_until

STORAGE_FULL = m.Unavailable(RejectReason.STORAGE_FULL, "no room")


class FakeQueueManager(GenServer):
    def init(self, args):
        return Ok(None)

    def handle_call(self, request, sender, state):
        return Reply((1,), state)


class FakePlugin(GenServer):
    def init(self, args):
        return Ok(None)

    def handle_call(self, request, sender, state):
        return Reply(Plan(outlooks=(PendingUpdate(job_id=1, reason=Reason.RESOURCES),)), state)


class ScriptedStateManager(GenServer):
    """A fake state manager that gives a scripted reply to each plan and records it."""

    def init(self, args):
        return Ok(None)

    def handle_call(self, request, sender, state):
        reply = self.system.env.answers.pop(0)
        self.system.env.seen.put(reply)
        if reply == "die":
            raise RuntimeError(reply)
        self.reply(sender, reply)
        return NoReply(state)


@pytest.mark.parametrize("failure", [STORAGE_FULL, "die"])
def test_rejected_plan_is_retried(failure):
    env = make_controller_env(
        {"cluster": Cluster()},
        config=Config(scheduler_plugin="flurm_sched_fifo", schedule_interval=20),
        counters=Counters(),
        scheduler_plugins={},
        answers=[failure, failure, Done()],
        seen=queue.Queue(),
    )
    system = System(env)
    plugins = Supervisor(strategy=SIMPLE_ONE_FOR_ONE, children=(Child("plugin", FakePlugin),))
    children = (
        Child("flurm_state_manager", ScriptedStateManager),
        Child("flurm_queue_manager", FakeQueueManager),
        Child("flurm_sched_plugin_sup", plugins),
    )
    try:
        system.start(Supervisor(children=children, intensity=10))
        system.start(Supervisor(children=(Child("flurm_scheduler_engine", SchedulerEngine),)), "scheduler")
        assert [env.seen.get(timeout=10) for _ in range(3)] == [failure, failure, Done()]
        with pytest.raises(queue.Empty):  # an accepted plan is not repeated while nothing changes
            env.seen.get(timeout=0.2)
    finally:
        system.stop()


class FailablePlugin(GenServer):
    """A scheduler plugin that always fails if its policy is "broken", and works otherwise."""

    def init(self, args):
        return Ok(args["policy"])

    def handle_call(self, request, sender, state):
        self.system.env.asked.put(state)
        if state == "broken":
            raise RuntimeError("no plan today")
        return Reply(Plan(), state)


class ManualClockSystem(System):
    """An actor system whose monotonic clock advances only when a test changes `clock_s`."""

    clock_s = 100.0

    def monotonic_s(self):
        return self.clock_s


@pytest.fixture
def fallback_system(monkeypatch):
    """Yield a system whose scheduler has just fallen back to FIFO from a plugin that always fails."""
    monkeypatch.setattr(
        "actors.scheduler_engine.BUILTIN_PLUGINS", {"flurm_sched_fifo": "works", "flurm_sched_backfill": "broken"}
    )
    env = make_controller_env(
        {"cluster": Cluster()},
        config=Config(scheduler_plugin="flurm_sched_backfill", schedule_interval=10),
        counters=Counters(),
        scheduler_plugins={},
        asked=queue.Queue(),
    )
    system = ManualClockSystem(env)
    plugins = Supervisor(strategy=SIMPLE_ONE_FOR_ONE, children=(Child("plugin", FailablePlugin),), intensity=10)
    children = (Child("flurm_queue_manager", FakeQueueManager), Child("flurm_sched_plugin_sup", plugins))
    try:
        system.start(Supervisor(children=children))
        system.start(Supervisor(children=(Child("flurm_scheduler_engine", SchedulerEngine),)), "scheduler")
        assert [env.asked.get(timeout=10) for _ in range(6)] == ["broken", "works"] * 3
        yield system
    finally:
        system.stop()


def test_failing_plugin_falls_back_to_fifo_and_is_retried_later(fallback_system):
    system, env = fallback_system, fallback_system.env
    with pytest.raises(queue.Empty):
        env.asked.get(timeout=0.2)
    assert "is failing" in env.published.cycles.trouble
    system.clock_s += 11
    assert env.asked.get(timeout=10) == "broken"


def test_missing_plugin_is_reported_without_restarting_engine():
    env = make_controller_env(
        {"cluster": Cluster()},
        config=Config(scheduler_plugin="site", schedule_interval=10),
        counters=Counters(),
        scheduler_plugins={},
    )
    system = System(env)
    plugins = Supervisor(strategy=SIMPLE_ONE_FOR_ONE, children=(Child("plugin", FakePlugin),))
    children = (Child("flurm_queue_manager", FakeQueueManager), Child("flurm_sched_plugin_sup", plugins))
    try:
        system.start(Supervisor(children=children))
        engine = system.start(Supervisor(children=(Child("flurm_scheduler_engine", SchedulerEngine),)), "scheduler")
        assert engine
        before = system.whereis("flurm_scheduler_engine")
        wait_until(lambda: env.published.cycles is not None and env.published.cycles.trouble)
        assert system.whereis("flurm_scheduler_engine") == before
        assert "scheduler plugin site is not installed" in env.published.cycles.trouble
    finally:
        system.stop()


class SlowPlugin(FakePlugin):
    """A plugin that takes 10 ms per plan, during which the cluster state changes."""

    def handle_call(self, request, sender, state):
        self.system.clock_s += 0.01
        self.system.env.published.cluster = Cluster()
        self.system.env.asked.put("plan")
        return Reply(Plan(), state)


def wait_for_cycle(env, system):
    """Wait for a plan and the end of its cycle, so that a later clock change does not count as cycle time."""
    plan = env.asked.get(timeout=10)
    return system.call("flurm_scheduler_engine", "status", 10)["cycles"] and plan


def test_timer_driven_cycles_are_throttled_when_planning_is_slow():
    env = make_controller_env(
        {"cluster": Cluster()},
        config=Config(scheduler_plugin="flurm_sched_fifo", schedule_interval=10),
        counters=Counters(),
        scheduler_plugins={},
        asked=queue.Queue(),
    )
    system = ManualClockSystem(env)
    plugins = Supervisor(strategy=SIMPLE_ONE_FOR_ONE, children=(Child("plugin", SlowPlugin),))
    children = (Child("flurm_queue_manager", FakeQueueManager), Child("flurm_sched_plugin_sup", plugins))
    try:
        system.start(Supervisor(children=children))
        system.start(Supervisor(children=(Child("flurm_scheduler_engine", SchedulerEngine),)), "scheduler")
        assert wait_for_cycle(env, system)
        system.clock_s += 0.4
        with pytest.raises(queue.Empty):
            env.asked.get(timeout=0.2)
        system.cast("flurm_scheduler_engine", m.StateChanged())
        assert wait_for_cycle(env, system), "the cycle must not be delayed"
        system.clock_s += 0.6
        assert wait_for_cycle(env, system)
    finally:
        system.stop()


class RecordingPlugin(FakePlugin):
    """A plugin that records each call and takes 100 s of virtual time."""

    def handle_call(self, request, sender, state):
        self.system.clock_s += 100
        self.system.env.asked.put("plan")
        return super().handle_call(request, sender, state)


def test_submissions_to_full_cluster_are_batched_until_node_changes(monkeypatch):
    monkeypatch.setattr("flurm.sched.pacing.MAX_BATCH_DELAY_S", 3600)
    monkeypatch.setattr("flurm.sched.pacing.MAX_COOLDOWN_S", 3600)
    env = make_controller_env(
        {"cluster": Cluster()},
        config=Config(scheduler_plugin="flurm_sched_fifo", schedule_interval=3_600_000),
        counters=Counters(),
        scheduler_plugins={},
        answers=[Done(), Done()],
        asked=queue.Queue(),
        seen=queue.Queue(),
    )
    system = ManualClockSystem(env)
    plugins = Supervisor(strategy=SIMPLE_ONE_FOR_ONE, children=(Child("plugin", RecordingPlugin),))
    children = (
        Child("flurm_state_manager", ScriptedStateManager),
        Child("flurm_queue_manager", FakeQueueManager),
        Child("flurm_sched_plugin_sup", plugins),
    )

    def change(**changes):
        env.published.cluster = env.published.cluster.with_(**changes)
        system.cast("flurm_scheduler_engine", m.StateChanged())

    try:
        system.start(Supervisor(children=children))
        system.start(Supervisor(children=(Child("flurm_scheduler_engine", SchedulerEngine),)), "scheduler")
        assert wait_for_cycle(env, system)
        system.clock_s += 500
        change(next_job_id=2)
        with pytest.raises(queue.Empty):
            env.asked.get(timeout=0.2)
        wait_until(lambda: env.published.batched_nodes is env.published.cluster.nodes)
        change(nodes=Map(n1=Node("n1", 0)))
        assert wait_for_cycle(env, system)
        assert env.published.batched_nodes is None
    finally:
        system.stop()


def pauses_after_cycles_ms(cycles_ms, *, has_started=True):
    """Return the enforced pause after each cycle, when each is requested 10 ms after the previous one."""
    allowed_s, ended_s, pauses = 0.0, 1.0, []
    for duration_ms in cycles_ms:
        start_s = max(allowed_s, ended_s + 0.01)
        ended_s = start_s + duration_ms / 1000
        allowed_s = next_cycle_time_s(allowed_s, start_s, ended_s, has_started=has_started)
        pauses.append(round(max(0, allowed_s - ended_s) * 1000))
    return pauses


def test_occasional_slow_cycle_causes_no_pause():
    assert set(pauses_after_cycles_ms([2, 2, 2, 2, 12] * 10)) == {0}


def test_consistently_slow_or_unproductive_cycles_are_throttled():
    assert pauses_after_cycles_ms([50] * 4) == [100, 200, 200, 200]
    assert pauses_after_cycles_ms([2, 50], has_started=False) == [8, 200]


@pytest.mark.parametrize(("commands", "start_count", "delay_s"), [(10, 0, 0.02), (300, 0, 0.1), (300, 1, 0.02)])
def test_unfinished_work_makes_way_for_a_flood_of_commands_unless_it_starts_jobs(commands, start_count, delay_s):
    pacing, starts = CyclePacing(), (StartDecision(1, Allocation(()), "debug"),) * start_count
    pacing.measure_load(commands, 1.0)
    assert pacing.record_cycle(Plan(starts, progress=Progress(0.02)), 0.99, 1.0) == pytest.approx(delay_s)


class UnfinishedPlugin(FakePlugin):
    """A plugin whose work takes three cycles."""

    def handle_call(self, request, sender, state):
        self.system.env.asked.put(count := (state or 0) + 1)
        return Reply(Plan(progress=Progress(0.001 if count < 3 else None)), count)


def test_unfinished_work_continues_without_any_change():
    config = Config(scheduler_plugin="flurm_sched_fifo", schedule_interval=3_600_000)
    env = make_controller_env(
        {"cluster": Cluster()}, config=config, counters=Counters(), scheduler_plugins={}, asked=queue.Queue()
    )
    plugins = Supervisor(strategy=SIMPLE_ONE_FOR_ONE, children=(Child("plugin", UnfinishedPlugin),))
    children = Child("flurm_queue_manager", FakeQueueManager), Child("flurm_sched_plugin_sup", plugins)
    system = System(env)
    try:
        system.start(Supervisor(children=(*children, Child("flurm_scheduler_engine", SchedulerEngine))))
        assert [env.asked.get(timeout=10) for _ in range(3)] == [1, 2, 3]
        with pytest.raises(queue.Empty):
            env.asked.get(timeout=0.2)
    finally:
        system.stop()


class ApplyingStateManager(GenServer):
    """A fake state manager that applies commands and records their types."""

    def init(self, args):
        return Ok(args["site"])

    def handle_call(self, request, sender, site):
        site.execute(request.command)
        self.system.env.published.cluster = site.cluster
        self.system.env.seen.put(type(request.command))
        return Reply(Done(), site)


def test_priorities_are_recalculated_right_after_usage_decay():
    site = SchedulingSite("PriorityWeightAge=1000")
    site.submit()
    config = Config(schedule_interval=3_600_000)
    system = System(
        make_controller_env({"cluster": site.cluster}, config=config, counters=Counters(), seen=queue.Queue())
    )
    children = Child("flurm_state_manager", ApplyingStateManager, args={"site": site}), Child("engine", SchedulerEngine)
    try:
        system.start(Supervisor(children=children))
        system.info("engine", "timer")
        assert [system.env.seen.get(timeout=10) for _ in range(2)] == [DecayUsage, RecalculatePriorities]
    finally:
        system.stop()
