"""Minimal regression tests for bugs that the cluster simulation found."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from actors.state_manager import StateManager
from flurm.bridge.info.stats import stats_response
from flurm.config import Config
from flurm.controller.agent import node_rpcs
from flurm.controller.messages import Committed, ExecuteEffects, Recovered
from flurm.controller.peers import PeerUnreachableError
from flurm.controller.published import Published
from flurm.controller.rpc.forwarding import ForwardedRequest, Forwarder, NoLeaderError
from flurm.core.commands import NodesMissing, NodesResponded, WakeJobs, encode
from flurm.core.effects import LaunchBatch, PingNodes
from flurm.core.records.enums import NodeState
from flurm.core.records.tables import put_node
from flurm.core.snapshot import dump
from flurm.otp import Reply
from flurm.otp.runtime.sim import Simulation
from flurm.raft.effects import TakeSnapshot
from flurm.raft.records import Configuration, Entry, EntryKind
from flurm.storage.errors import BlobsLostError
from tests.support.controller_environment import make_controller_env
from tests.support.core.world import World
from tests.support.simulation.regressions_helpers import (
    RecordingActor,
    RecordingAgents,
    RecoveredConsensus,
    ResponsiveAgents,
    start_node_actors,
    start_node_manager,
)


class FakeClock:
    now_s = 0.0

    def monotonic(self):
        return self.now_s

    def sleep(self, seconds):
        self.now_s += seconds


def forwarder_with_dying_leader(sent):
    """Return a forwarder whose leader dies at the first request and has no successor.

    `sent` is whether the request was sent before the leader died.
    """
    published = Published()
    published.is_active_leader, published.leader = False, "c2"
    published.members = Configuration(voters=("c1", "c2"))

    def call(*_):
        published.leader = None
        raise PeerUnreachableError("c2 is gone", sent=sent)

    return Forwarder("c1", SimpleNamespace(call=call), published, lambda: 10.0, FakeClock())


@pytest.mark.parametrize("sent", [True, False])
def test_forwarding_error_says_whether_dead_leader_may_have_run_request(sent):
    request = ForwardedRequest("c1/1", b"", 0, 0, ("", 0))
    with pytest.raises(NoLeaderError) as caught:
        forwarder_with_dying_leader(sent).forward(request, allow_relay=False)
    assert caught.value.maybe_executed is sent


def test_unresponsive_node_is_usable_as_soon_as_it_answers_new_leader():
    core = World(nodes=1)
    core.do(NodesMissing(now_s=1030, names=("n1",)))
    config = Config(heartbeat_interval=10_000, heartbeat_timeout=30_000)
    system = Simulation(
        make_controller_env({"cluster": core.cluster}, config=config, agents=lambda *_: ResponsiveAgents())
    )
    for name in ("flurm_consensus", "flurm_tracer"):
        system.spawn(RecordingActor, name=name)
    start_node_actors(system)
    system.settle()
    commands = [message.token.command for message in system.call("flurm_consensus", "told")]
    assert [(type(command), command.names) for command in commands] == [(NodesResponded, ("n1",))]


class UnreachableAgents(ResponsiveAgents):
    """Fake agents for which every node is unreachable."""

    def start(self, task, attempt, cluster, on_done):
        on_done(node_rpcs.TaskResult(task, attempt, reached=False, done=False))


def test_startup_and_reconfigure_pings_do_not_count_as_missed_heartbeats():
    config = Config(heartbeat_interval=10_000, heartbeat_timeout=30_000)
    env = make_controller_env({"cluster": World(nodes=1).cluster}, config=config, agents=lambda *_: UnreachableAgents())
    env.node_uids = {}
    system = Simulation(env)
    for name in ("flurm_consensus", "flurm_tracer"):
        system.spawn(RecordingActor, name=name)
    start_node_actors(system)
    for _ in range(5):
        system.settle()
        system.cast("flurm_node_agent", ExecuteEffects((PingNodes(("n1",)),)))
    down_flags = []
    for seconds in (29, 2):
        system.sleep(seconds)
        down_flags.append([message.token.command.down for message in system.call("flurm_consensus", "told")])
    assert down_flags == [[False], [False, True]]


@pytest.mark.parametrize(("reached", "queued"), [(False, 1), (True, 0)])
def test_sdiag_counts_active_and_queued_agent_requests(reached, queued):
    core, started = World(nodes=1), []
    core.submit()
    core.schedule()
    agents = SimpleNamespace(start=lambda *args: started.append(args), close=lambda: None)
    config = Config(heartbeat_interval=1_000_000)
    env = make_controller_env({"cluster": core.cluster}, config=config, agents=lambda *_: agents)
    system = Simulation(env)
    for name in ("flurm_consensus", "flurm_tracer"):
        system.spawn(RecordingActor, name=name)
    start_node_actors(system)

    def agent_stats():
        system.settle()
        env.counters.reset(core.now_s)
        stats = stats_response(env.counters, core.cluster, core.now_s)
        return stats.agent_count, stats.agent_queue_size

    assert agent_stats() == (len(started), 0) != (0, 0)
    for task, attempt, _, on_result in started:
        on_result(
            node_rpcs.TaskResult(
                task, attempt, reached=reached, done=task.kind is not node_rpcs.TaskKind.LAUNCH, retry_after_s=5
            )
        )
    assert agent_stats() == (0, queued)
    system.sleep(5.1)
    assert agent_stats() == (1, 0)


def test_future_node_is_not_pinged_or_marked_down():
    core, agents = World(nodes=1), RecordingAgents()
    core.cluster = put_node(core.cluster, core.cluster.nodes["n1"].with_(state=NodeState.FUTURE))
    system, before = start_node_manager(core.cluster, agents), core.cluster.nodes["n1"]
    system.cast("flurm_node_agent", ExecuteEffects((PingNodes(("n1",)),)))
    system.sleep(8)
    core.do(NodesMissing(now_s=core.now_s, names=("n1",), down=True))
    assert (agents.kinds, core.cluster.nodes["n1"]) == ([], before)


def test_pending_launch_retry_is_dropped_when_job_moves_to_other_node():
    core = World(nodes=2)
    job_id = core.submit()
    core.schedule()
    old_host = core.job(job_id).batch_host
    stale_task = node_rpcs.AgentTask(node_rpcs.TaskKind.LAUNCH, old_host, job_id)
    assert node_rpcs.is_task_needed(stale_task, core.cluster, is_retry=True)
    core.do(NodesMissing(now_s=1090, names=(old_host,), down=True))
    assert core.schedule() == [job_id] and core.job(job_id).batch_host != old_host
    assert not node_rpcs.is_task_needed(stale_task, core.cluster, is_retry=True)
    (new_task,) = node_rpcs.tasks_for_effect(LaunchBatch(job_id), core.cluster)
    assert node_rpcs.is_task_needed(new_task, core.cluster)


def test_node_that_registers_too_soon_after_launch_is_asked_again():
    core = World(nodes=1)
    core.start()
    core.register("n1", jobs=(), since_s=core.now_s - 6)
    config = Config(heartbeat_interval=1_000_000)
    agents = RecordingAgents()
    system = Simulation(make_controller_env({"cluster": core.cluster}, config=config, agents=lambda *_: agents))
    for name in ("flurm_consensus", "flurm_tracer"):
        system.spawn(RecordingActor, name=name)
    start_node_actors(system)
    for _ in range(3):
        system.cast("flurm_node_agent", ExecuteEffects(core.effects))
    system.sleep(6.9)
    assert node_rpcs.TaskKind.REGISTER not in agents.kinds
    system.sleep(0.2)
    assert agents.kinds.count(node_rpcs.TaskKind.REGISTER) == 1


def test_accepted_launch_is_not_resent_while_being_committed():
    core = World(nodes=1)
    core.submit()
    core.schedule()  # The state stays like this, because nothing commits the nodes' replies.
    agents = RecordingAgents()
    system = Simulation(make_controller_env({"cluster": core.cluster}, config=Config(), agents=lambda *_: agents))
    for name in ("flurm_consensus", "flurm_tracer"):
        system.spawn(RecordingActor, name=name)
    start_node_actors(system)
    for _ in range(3):
        system.cast("flurm_node_agent", ExecuteEffects((LaunchBatch(1),)))
        system.sleep(1)
    assert agents.kinds.count(node_rpcs.TaskKind.LAUNCH) == 1
    system.sleep(5)
    system.cast("flurm_node_agent", ExecuteEffects((LaunchBatch(1),)))
    system.settle()
    assert agents.kinds.count(node_rpcs.TaskKind.LAUNCH) == 2


class UnkillableJobAgents(RecordingAgents):
    """Fake agents whose nodes never finish terminating a job."""

    def start(self, task, attempt, cluster, on_done):
        self.kinds.append(task.kind)
        on_done(
            node_rpcs.TaskResult(
                task, attempt, reached=True, done=task.kind is not node_rpcs.TaskKind.TERMINATE, retry_after_s=30.0
            )
        )


def test_terminate_retries_for_unkillable_job_do_not_multiply():
    core, agents = World(nodes=1), UnkillableJobAgents()
    core.kill(core.start())
    start_node_manager(core.cluster, agents).sleep(210)
    assert 30 <= agents.kinds.count(node_rpcs.TaskKind.TERMINATE) <= 210 / 7 + 210 / 30 + 1


def test_state_of_deleted_node_is_dropped():
    system = start_node_manager(World(nodes=1).cluster, ResponsiveAgents())
    env = system.env
    for table in (env.published.loads, env.node_uids):
        table.update(n1=0, gone=0)
    system.info(
        "flurm_node_agent",
        node_rpcs.TaskResult(node_rpcs.AgentTask(node_rpcs.TaskKind.PING, "gone"), 0, reached=False, done=False),
    )
    system.sleep(8)
    assert [*env.published.loads, *env.node_uids] == ["n1", "n1"]
    assert system.call("flurm_node_manager", "status")["failures"] == {}


def test_entries_covered_by_snapshot_are_not_reapplied():
    config = SimpleNamespace(raft_snapshot_interval=1000, member_name="c1", webhooks=())
    system = Simulation(make_controller_env({"members": Configuration(voters=("c1",))}, config=config))
    system.spawn(RecoveredConsensus, name="flurm_consensus")
    for name in ("flurm_node_agent", "flurm_config_proposer", "flurm_scheduler_engine"):
        system.spawn(RecordingActor, name=name)
    manager = system.spawn(StateManager, name="flurm_state_manager")
    before = system.env.published.cluster
    entries = [Entry(index, 1, EntryKind.COMMAND, encode(WakeJobs(now_s=2000))) for index in range(1, 6)]
    system.cast(manager, Committed(entries, [None] * 5))
    system.settle()
    assert system.env.published.cluster_index == 5
    assert system.env.published.cluster.version == before.version + 2
    system.cast(manager, Committed(entries[4:], [None]))
    system.settle()
    assert system.find("flurm_state_manager") is None, "a repeated entry is a bug"


def test_leadership_lost_while_state_manager_was_down_is_cleared():
    published = {"members": Configuration(voters=("c1",)), "is_active_leader": True}
    system = Simulation(
        make_controller_env(
            published,
            config=SimpleNamespace(
                member_name="c1",
            ),
        )
    )
    system.spawn(RecoveredConsensus, name="flurm_consensus")
    system.spawn(StateManager, name="flurm_state_manager")
    assert not system.env.published.is_active_leader


@pytest.mark.parametrize(("term", "is_active_leader"), [(4, True), (3, False)])
def test_snapshot_term_decides_active_leadership_without_later_entries(term, is_active_leader):
    class LeaderConsensus(RecordingActor):
        def handle_call(self, request, sender, messages):
            return Reply(Recovered(dump(World(nodes=1).cluster), 3, leading_term=4, term=term), messages)

    system = Simulation(
        make_controller_env(
            {"members": Configuration(voters=("c1",))},
            config=SimpleNamespace(
                member_name="c1",
            ),
        )
    )
    system.spawn(LeaderConsensus, name="flurm_consensus")
    system.spawn(StateManager, name="flurm_state_manager")
    assert system.env.published.is_active_leader is is_active_leader


class BlobLosingStore:
    """A store whose disk dropped scripts that it failed to sync."""

    def take_snapshot(self, *_):
        raise BlobsLostError(Path("packs"), 2)


def test_state_manager_restarts_to_replay_log_when_blobs_are_lost():
    published = {"members": Configuration(voters=("c1",)), "log_writer": object()}
    system = Simulation(
        make_controller_env(
            published,
            config=SimpleNamespace(
                member_name="c1",
            ),
            store=BlobLosingStore(),
        )
    )
    system.spawn(RecoveredConsensus, name="flurm_consensus")
    manager = system.spawn(StateManager, name="flurm_state_manager")
    system.cast(manager, TakeSnapshot(3))
    system.settle()
    assert system.find("flurm_state_manager") is None


def test_follower_waits_for_leader_with_current_message_timeout():
    published, clock, timeouts_s = Published(), FakeClock(), [10.0]
    published.is_active_leader, published.members = False, Configuration(voters=("c1", "c2"))
    follower = Forwarder("c1", SimpleNamespace(), published, lambda: timeouts_s[-1], clock)
    timeouts_s.append(60.0)
    start_s = clock.monotonic()
    with pytest.raises(NoLeaderError):
        follower.forward(ForwardedRequest("c1/1", b"", 0, 0, ("", 0)), False)
    assert 50 < clock.monotonic() - start_s <= 60
