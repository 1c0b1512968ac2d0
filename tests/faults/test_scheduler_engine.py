"""The scheduler engine when what it decided does not come to pass."""

from __future__ import annotations

import queue

import pytest
from immutables import Map

from actors import messages as m
from actors.scheduler_engine import SchedulerEngine, resumes_s
from flurm.bridge.shown.stats import Counters
from flurm.config import Config
from flurm.core.commands import Outlook, Rank, Reckon
from flurm.core.effects import Done
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Reason
from flurm.core.records.nodes import Node
from flurm.otp import SIMPLE_ONE_FOR_ONE, Child, GenServer, NoReply, Ok, Reply, Supervisor, System
from flurm.raft.effects import RejectReason
from flurm.sched.plan import Plan
from tests.application.controllers import until
from tests.scheduling.site import Site
from tests.surroundings import surroundings

FULL = m.Unavailable(RejectReason.STORAGE_FULL, "no room")


class Queue(GenServer):
    def init(self, args):
        return Ok(None)

    def handle_call(self, request, sender, state):
        return Reply((1,), state)


class Plugin(GenServer):
    def init(self, args):
        return Ok(None)

    def handle_call(self, request, sender, state):
        return Reply(Plan(outlooks=(Outlook(job_id=1, reason=Reason.RESOURCES),)), state)


class StateManager(GenServer):
    """Answers plans as it is told; tells of every one that comes."""

    def init(self, args):
        return Ok(None)

    def handle_call(self, request, sender, state):
        answer = self.system.env.answers.pop(0)
        self.system.env.seen.put(answer)
        if answer == "die":
            raise RuntimeError(answer)
        self.reply(sender, answer)
        return NoReply(state)


@pytest.mark.parametrize("failure", [FULL, "die"])
def test_a_plan_that_was_not_taken_is_made_again(failure):
    env = surroundings(
        {"cluster": Cluster()},
        config=Config(scheduler_plugin="flurm_sched_fifo", schedule_interval=20),
        counters=Counters(),
        scheduler_plugins={},
        answers=[failure, failure, Done()],
        seen=queue.Queue(),
    )
    system = System(env)
    plugins = Supervisor(strategy=SIMPLE_ONE_FOR_ONE, children=(Child("plugin", Plugin),))
    children = (
        Child("flurm_state_manager", StateManager),
        Child("flurm_queue_manager", Queue),
        Child("flurm_sched_plugin_sup", plugins),
    )
    try:
        system.start(Supervisor(children=children, intensity=10))
        system.start(Supervisor(children=(Child("flurm_scheduler_engine", SchedulerEngine),)), "scheduler")
        assert [env.seen.get(timeout=10) for _ in range(3)] == [failure, failure, Done()]
        with pytest.raises(queue.Empty):  # what was taken is not planned again while nothing changes
            env.seen.get(timeout=0.2)
    finally:
        system.stop()


class Broken(GenServer):
    """A policy that always fails, beside one that works: which is which says its argument."""

    def init(self, args):
        return Ok(args["policy"])

    def handle_call(self, request, sender, state):
        self.system.env.asked.put(state)
        if state == "broken":
            raise RuntimeError("no plan today")
        return Reply(Plan(), state)


class ClockedSystem(System):
    """A system whose clock stands still but for what moves it."""

    clock_s = 100.0

    def monotonic_s(self):
        return self.clock_s


@pytest.fixture
def fallen_back(monkeypatch):
    """A system whose scheduler was to use a plugin that always fails, and has just gone over to fifo."""
    monkeypatch.setattr(
        "actors.scheduler_engine.BUILT_IN", {"flurm_sched_fifo": "works", "flurm_sched_backfill": "broken"}
    )
    env = surroundings(
        {"cluster": Cluster()},
        config=Config(scheduler_plugin="flurm_sched_backfill", schedule_interval=10),
        counters=Counters(),
        scheduler_plugins={},
        asked=queue.Queue(),
    )
    system = ClockedSystem(env)
    plugins = Supervisor(strategy=SIMPLE_ONE_FOR_ONE, children=(Child("plugin", Broken),), intensity=10)
    children = (Child("flurm_queue_manager", Queue), Child("flurm_sched_plugin_sup", plugins))
    try:
        system.start(Supervisor(children=children))
        system.start(Supervisor(children=(Child("flurm_scheduler_engine", SchedulerEngine),)), "scheduler")
        assert [env.asked.get(timeout=10) for _ in range(6)] == ["broken", "works"] * 3
        yield system
    finally:
        system.stop()


def test_a_plugin_that_always_fails_gives_way_to_fifo_and_has_its_next_chance_though_nothing_changes(fallen_back):
    system, env = fallen_back, fallen_back.env
    with pytest.raises(queue.Empty):
        env.asked.get(timeout=0.2)
    assert "is failing" in env.published.cycles.trouble
    system.clock_s += 11
    assert env.asked.get(timeout=10) == "broken"


def test_a_plugin_that_nobody_has_installed_here_costs_cycles_and_no_process():
    env = surroundings(
        {"cluster": Cluster()},
        config=Config(scheduler_plugin="site", schedule_interval=10),
        counters=Counters(),
        scheduler_plugins={},
    )
    system = System(env)
    plugins = Supervisor(strategy=SIMPLE_ONE_FOR_ONE, children=(Child("plugin", Plugin),))
    children = (Child("flurm_queue_manager", Queue), Child("flurm_sched_plugin_sup", plugins))
    try:
        system.start(Supervisor(children=children))
        engine = system.start(Supervisor(children=(Child("flurm_scheduler_engine", SchedulerEngine),)), "scheduler")
        assert engine
        before = system.whereis("flurm_scheduler_engine")
        until(lambda: env.published.cycles is not None and env.published.cycles.trouble)
        assert system.whereis("flurm_scheduler_engine") == before
        assert "scheduler plugin site is not installed" in env.published.cycles.trouble
    finally:
        system.stop()


class Slow(Plugin):
    """A policy that takes its time, while the cluster goes on changing."""

    def handle_call(self, request, sender, state):
        self.system.clock_s += 0.01
        self.system.env.published.cluster = Cluster()
        self.system.env.asked.put("plan")
        return Reply(Plan(), state)


def planned(env, system):
    """Wait for a plan, and until the engine is done with it: what moves the clock before would seem to be its time."""
    plan = env.asked.get(timeout=10)
    return system.call("flurm_scheduler_engine", "status", 10)["cycles"] and plan


def test_the_timer_does_not_look_through_a_long_queue_all_the_time():
    env = surroundings(
        {"cluster": Cluster()},
        config=Config(scheduler_plugin="flurm_sched_fifo", schedule_interval=10),
        counters=Counters(),
        scheduler_plugins={},
        asked=queue.Queue(),
    )
    system = ClockedSystem(env)
    plugins = Supervisor(strategy=SIMPLE_ONE_FOR_ONE, children=(Child("plugin", Slow),))
    children = (Child("flurm_queue_manager", Queue), Child("flurm_sched_plugin_sup", plugins))
    try:
        system.start(Supervisor(children=children))
        system.start(Supervisor(children=(Child("flurm_scheduler_engine", SchedulerEngine),)), "scheduler")
        assert planned(env, system)
        system.clock_s += 0.4
        with pytest.raises(queue.Empty):
            env.asked.get(timeout=0.2)
        system.cast("flurm_scheduler_engine", m.Changed())
        assert planned(env, system), "who has a reason does not wait"
        system.clock_s += 0.6
        assert planned(env, system)
    finally:
        system.stop()


class Telling(Plugin):
    def handle_call(self, request, sender, state):
        self.system.clock_s += 100
        self.system.env.asked.put("plan")
        return super().handle_call(request, sender, state)


def test_jobs_that_come_to_a_full_cluster_are_gathered_until_a_node_changes(monkeypatch):
    monkeypatch.setattr("actors.scheduler_engine.MAX_GATHERING_S", 3600)
    monkeypatch.setattr("actors.scheduler_engine.MAX_REST_S", 3600)
    env = surroundings(
        {"cluster": Cluster()},
        config=Config(scheduler_plugin="flurm_sched_fifo", schedule_interval=3_600_000),
        counters=Counters(),
        scheduler_plugins={},
        answers=[Done(), Done()],
        asked=queue.Queue(),
        seen=queue.Queue(),
    )
    system = ClockedSystem(env)
    plugins = Supervisor(strategy=SIMPLE_ONE_FOR_ONE, children=(Child("plugin", Telling),))
    children = (
        Child("flurm_state_manager", StateManager),
        Child("flurm_queue_manager", Queue),
        Child("flurm_sched_plugin_sup", plugins),
    )

    def change(**what):
        env.published.cluster = env.published.cluster.with_(**what)
        system.cast("flurm_scheduler_engine", m.Changed())

    try:
        system.start(Supervisor(children=children))
        system.start(Supervisor(children=(Child("flurm_scheduler_engine", SchedulerEngine),)), "scheduler")
        assert planned(env, system)
        system.clock_s += 500
        change(next_job_id=2)
        with pytest.raises(queue.Empty):
            env.asked.get(timeout=0.2)
        change(nodes=Map(n1=Node("n1", 0)))
        assert planned(env, system)
    finally:
        system.stop()


def rests_ms(cycles_ms, *, has_started=True):
    """After each of some cycles, which are asked for 10 ms after the one before has ended."""
    allowed_s, ended_s, rests = 0.0, 1.0, []
    for took_ms in cycles_ms:
        began_s = max(allowed_s, ended_s + 0.01)
        ended_s = began_s + took_ms / 1000
        allowed_s = resumes_s(allowed_s, began_s, ended_s, has_started=has_started)
        rests.append(round(max(0, allowed_s - ended_s) * 1000))
    return rests


def test_a_cycle_that_was_held_up_now_and_then_leaves_no_cpus_idle():
    assert set(rests_ms([2, 2, 2, 2, 12] * 10)) == {0}


def test_cycles_that_all_take_long_or_start_nothing_leave_the_others_most_of_the_time():
    assert rests_ms([50] * 4) == [100, 200, 200, 200]
    assert rests_ms([2, 50], has_started=False) == [8, 200]


class Keeper(GenServer):
    """Applies commands, and tells their kinds."""

    def init(self, args):
        return Ok(args["site"])

    def handle_call(self, request, sender, site):
        site.do(request.command)
        self.system.env.published.cluster = site.cluster
        self.system.env.seen.put(type(request.command))
        return Reply(Done(), site)


def test_jobs_get_their_priorities_as_soon_as_the_reckoning_is_done_which_sprio_shows():
    site = Site("PriorityWeightAge=1000")
    site.submit()
    config = Config(schedule_interval=3_600_000)
    system = System(surroundings({"cluster": site.cluster}, config=config, counters=Counters(), seen=queue.Queue()))
    children = Child("flurm_state_manager", Keeper, args={"site": site}), Child("engine", SchedulerEngine)
    try:
        system.start(Supervisor(children=children))
        system.info("engine", "timer")
        assert [system.env.seen.get(timeout=10) for _ in range(2)] == [Reckon, Rank]
    finally:
        system.stop()
