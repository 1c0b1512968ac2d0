"""The scheduler engine applies a large plan in batches, so that other commands can run in between."""

import pytest

from actors.queue_manager import QueueManager
from actors.sched_plugin import SchedulerPlugin
from actors.scheduler_engine import SchedulerEngine
from flurm.bridge.info.stats import Counters
from flurm.config import Config
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.records.enums import Reason
from flurm.otp import SIMPLE_ONE_FOR_ONE, Child, GenServer, Ok, Reply, Supervisor, System
from flurm.otp.debug import get_state
from flurm.sched import plan_batches
from tests.support.controller_environment import make_controller_env
from tests.support.scheduling.site import SchedulingSite, make_spec
from tests.support.waiting import wait_until


class FakeStateManager(GenServer):
    """A state manager that applies each batch, calls `env.between` and records the running job count."""

    def init(self, args):
        return Ok(None)

    def handle_call(self, request, sender, state):
        env = self.system.env
        cluster, reply, _ = apply(env.published.cluster, c.decode(c.encode(request.command)))
        env.published.cluster = env.between(cluster)
        env.running.append(len(cluster.active))
        return Reply(reply, state)


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(plan_batches, "STARTS_PER_BATCH", 2)
    return SchedulingSite("AccountingStorageEnforce=limits", nodes=1, cpus=5)


def run_one_cycle(site, between=lambda cluster: cluster):
    """Run the engine for one cycle and return (running job count after each batch, final state)."""
    config = Config(schedule_interval=3_600_000)
    env_fields = {"counters": Counters(), "scheduler_plugins": {}, "between": between, "running": []}
    system = System(make_controller_env({"cluster": site.cluster}, config=config, **env_fields))
    plugins = Supervisor(strategy=SIMPLE_ONE_FOR_ONE, children=(Child("plugin", SchedulerPlugin),))
    actors_by_name = {
        "flurm_state_manager": FakeStateManager,
        "flurm_queue_manager": QueueManager,
        "flurm_sched_plugin_sup": plugins,
    }
    try:
        system.start(
            Supervisor(
                children=(*map(Child, actors_by_name, actors_by_name.values()), Child("engine", SchedulerEngine))
            )
        )
        wait_until(lambda: system.env.running and not get_state(system, "engine").proposing)
    finally:
        system.stop()
    return system.env.running, system.env.published.cluster


def test_earlier_batches_do_not_invalidate_later_ones(site):
    jobs = [site.submit() for _ in range(6)]
    running, cluster = run_one_cycle(site)
    assert running == [2, 4, 5]
    assert cluster.jobs[jobs[-1]].reason is Reason.RESOURCES


def test_hetjob_components_stay_in_one_batch(site):
    component = c.SubmitJob(make_spec(), now_s=site.now_s)
    for command in (component, component.with_(other_components=(component, component)), component):
        site.execute(command)
    assert run_one_cycle(site)[0] == [4, 5]


def test_limit_set_between_batches_stops_remaining_starts(site):
    def add_job_limit(cluster):
        row = cluster.registry.association("here", "physics", "alice").with_(limits={"max_jobs": 2})
        return apply(cluster, c.ChangeRegistry(cluster.registry.version, (row,), now_s=site.now_s)).cluster

    for _ in range(5):
        site.submit()
    assert run_one_cycle(site, add_job_limit)[0] == [2, 2]
