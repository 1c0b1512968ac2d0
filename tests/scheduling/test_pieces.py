"""The engine has a large plan carried out piece by piece, so that other commands come in between."""

import pytest

from actors.queue_manager import QueueManager
from actors.sched_plugin import SchedulerPlugin
from actors.scheduler_engine import SchedulerEngine
from flurm.bridge.shown.stats import Counters
from flurm.config import Config
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.records.enums import Reason
from flurm.otp import SIMPLE_ONE_FOR_ONE, Child, GenServer, Ok, Reply, Supervisor, System
from flurm.otp.debug import get_state
from flurm.sched import pieces
from tests.application.controllers import until
from tests.scheduling.site import Site, spec_of
from tests.surroundings import surroundings


class Keeper(GenServer):
    """Applies plans, tells how many jobs run then, and lets something happen `between` them."""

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
    monkeypatch.setattr(pieces, "STARTS", 2)
    return Site("AccountingStorageEnforce=limits", nodes=1, cpus=5)


def one_cycle(site, between=lambda cluster: cluster):
    config = Config(schedule_interval=3_600_000)
    more = {"counters": Counters(), "scheduler_plugins": {}, "between": between, "running": []}
    system = System(surroundings({"cluster": site.cluster}, config=config, **more))
    plugins = Supervisor(strategy=SIMPLE_ONE_FOR_ONE, children=(Child("plugin", SchedulerPlugin),))
    named = {"flurm_state_manager": Keeper, "flurm_queue_manager": QueueManager, "flurm_sched_plugin_sup": plugins}
    try:
        system.start(Supervisor(children=(*map(Child, named, named.values()), Child("engine", SchedulerEngine))))
        until(lambda: system.env.running and not get_state(system, "engine").proposing)
    finally:
        system.stop()
    return system.env.running, system.env.published.cluster


def test_all_pieces_are_carried_out_though_each_changes_what_limits_count(site):
    jobs = [site.submit() for _ in range(6)]
    running, cluster = one_cycle(site)
    assert running == [2, 4, 5]
    assert cluster.jobs[jobs[-1]].reason is Reason.RESOURCES


def test_the_parts_of_a_job_are_in_one_piece(site):
    part = c.SubmitJob(spec_of(), now_s=site.now_s)
    for command in (part, part.with_(followers=(part, part)), part):
        site.do(command)
    assert one_cycle(site)[0] == [4, 5]


def test_a_limit_that_is_set_meanwhile_stops_the_rest(site):
    def limited(cluster):
        row = cluster.registry.association("here", "physics", "alice").with_(limits={"max_jobs": 2})
        return apply(cluster, c.ChangeRegistry(cluster.registry.version, (row,), now_s=site.now_s)).cluster

    for _ in range(5):
        site.submit()
    assert one_cycle(site, limited)[0] == [2, 2]
