"""What the simulation has found, told small."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from actors.messages import Carry, Committed, Recovered
from actors.net import agent
from actors.net.forwarding import Forwarded, Forwarder, NobodyInCharge
from actors.net.peers import PeerGone
from actors.node_manager import NodeManager
from actors.published import Published
from actors.state_manager import StateManager
from flurm.bridge.shown.stats import stats_response
from flurm.config import Config
from flurm.core.commands import NodesMissing, NodesResponded, Wake, encode
from flurm.core.effects import LaunchBatch, PingNodes
from flurm.core.records.enums import NodeState
from flurm.core.records.tables import put_node
from flurm.core.snapshot import dump
from flurm.otp import GenServer, NoReply, Ok, Reply
from flurm.otp.runtime.sim import Simulation
from flurm.raft.effects import TakeSnapshot
from flurm.raft.records import Configuration, Entry, EntryKind
from flurm.storage.errors import BlobsLost
from tests.core.world import World
from tests.surroundings import surroundings


class Time:
    now_s = 0.0

    def monotonic(self):
        return self.now_s

    def sleep(self, seconds):
        self.now_s += seconds


def forwarder(sent):
    """One whose leader dies at the first request, after it was sent or before, and has no successor."""
    published = Published()
    published.in_charge, published.leader = False, "c2"
    published.members = Configuration(voters=("c1", "c2"))

    def call(*_):
        published.leader = None
        raise PeerGone("c2 is gone", sent=sent)

    return Forwarder("c1", SimpleNamespace(call=call), published, lambda: 10.0, Time())


@pytest.mark.parametrize("sent", [True, False])
def test_it_is_known_whether_a_request_may_have_been_carried_out_by_a_leader_that_died(sent):
    request = Forwarded("c1/1", b"", 0, 0, ("", 0))
    with pytest.raises(NobodyInCharge) as caught:
        forwarder(sent).ask(request, through_others=False)
    assert caught.value.begun is sent


class Silent(GenServer):
    """Stands for consensus: keeps what it is told."""

    def init(self, args):
        return Ok([])

    def handle_cast(self, message, told):
        return NoReply([*told, message])

    def handle_call(self, request, sender, told):
        return Reply(told, told)


class Answering:
    """Agents whose nodes answer everything."""

    def start(self, task, attempt, cluster, tell):
        tell(agent.Sent(task, attempt, reached=True, done=True))

    def close(self):
        pass


def test_a_node_that_was_silent_under_the_last_controller_in_charge_is_usable_as_soon_as_it_answers_the_next():
    core = World(nodes=1)
    core.do(NodesMissing(now_s=1030, names=("n1",)))
    config = Config(heartbeat_interval=10_000, heartbeat_timeout=30_000)
    system = Simulation(surroundings({"cluster": core.cluster}, config=config, agents=lambda env: Answering()))
    for name in ("flurm_consensus", "flurm_tracer"):
        system.spawn(Silent, name=name)
    system.spawn(NodeManager, name="flurm_node_manager")
    system.settle()
    commands = [message.token.command for message in system.call("flurm_consensus", "told")]
    assert [(type(command), command.names) for command in commands] == [(NodesResponded, ("n1",))]


class Unanswered(Answering):
    """Agents whose nodes are away."""

    def start(self, task, attempt, cluster, tell):
        tell(agent.Sent(task, attempt, reached=False, done=False))


def test_the_pings_of_a_start_and_of_reconfigurations_are_no_missed_heartbeats():
    config = Config(heartbeat_interval=10_000, heartbeat_timeout=30_000)
    env = surroundings({"cluster": World(nodes=1).cluster}, config=config, agents=lambda env: Unanswered())
    env.node_uids = {}
    system = Simulation(env)
    for name in ("flurm_consensus", "flurm_tracer"):
        system.spawn(Silent, name=name)
    system.spawn(NodeManager, name="flurm_node_manager")
    for _ in range(5):
        system.settle()
        system.cast("flurm_node_manager", Carry((PingNodes(("n1",)),)))
    downs = []
    for seconds in (29, 2):
        system.sleep(seconds)
        downs.append([message.token.command.down for message in system.call("flurm_consensus", "told")])
    assert downs == [[False], [False, True]]


@pytest.mark.parametrize(("reached", "queued"), [(False, 1), (True, 0)])
def test_sdiag_counts_orders_that_are_under_way_and_those_that_wait_for_a_node_that_is_away(reached, queued):
    core, begun = World(nodes=1), []
    core.submit()
    core.schedule()
    agents = SimpleNamespace(start=lambda *order: begun.append(order), close=lambda: None)
    config = Config(heartbeat_interval=1_000_000)
    env = surroundings({"cluster": core.cluster}, config=config, agents=lambda env: agents)
    system = Simulation(env)
    for name in ("flurm_consensus", "flurm_tracer"):
        system.spawn(Silent, name=name)
    system.spawn(NodeManager, name="flurm_node_manager")

    def shown():
        system.settle()
        env.counters.reset(core.now_s)
        stats = stats_response(env.counters, core.cluster, core.now_s)
        return stats.agent_count, stats.agent_queue_size

    assert shown() == (len(begun), 0) != (0, 0)
    for task, attempt, _, tell in begun:
        tell(agent.Sent(task, attempt, reached=reached, done=task.kind is not agent.Kind.LAUNCH, retry_after_s=5))
    assert shown() == (0, queued)
    system.sleep(5.1)
    assert shown() == (1, 0)


def test_a_future_node_is_not_pinged_and_its_silence_does_not_set_it_down():
    core, agents = World(nodes=1), Noting()
    core.cluster = put_node(core.cluster, core.cluster.nodes["n1"].with_(state=NodeState.FUTURE))
    system, before = watching(core.cluster, agents), core.cluster.nodes["n1"]
    system.cast("flurm_node_manager", Carry((PingNodes(("n1",)),)))
    system.sleep(8)
    core.do(NodesMissing(now_s=core.now_s, names=("n1",), down=True))
    assert (agents.kinds, core.cluster.nodes["n1"]) == ([], before)


def test_a_launch_that_waits_to_be_tried_again_does_not_take_the_next_run_of_its_job_to_the_host_of_the_last():
    core = World(nodes=2)
    job_id = core.submit()
    core.schedule()
    lost = core.job(job_id).batch_host
    waiting = agent.Task(agent.Kind.LAUNCH, lost, job_id)
    assert agent.is_wanted(waiting, core.cluster, again=True)
    core.do(NodesMissing(now_s=1090, names=(lost,), down=True))
    assert core.schedule() == [job_id] and core.job(job_id).batch_host != lost
    assert not agent.is_wanted(waiting, core.cluster, again=True)
    (again,) = agent.tasks_of(LaunchBatch(job_id), core.cluster)
    assert agent.is_wanted(again, core.cluster)


class Noting(Answering):
    """Agents that keep what they were asked to do, and when."""

    def __init__(self):
        self.kinds = []

    def start(self, task, attempt, cluster, tell):
        self.kinds.append(task.kind)
        super().start(task, attempt, cluster, tell)


def test_a_node_that_registers_too_soon_to_tell_what_it_lost_is_asked_again_when_it_can_tell():
    core = World(nodes=1)
    core.start()
    core.register("n1", jobs=(), since_s=core.now_s - 6)
    config = Config(heartbeat_interval=1_000_000)
    agents = Noting()
    system = Simulation(surroundings({"cluster": core.cluster}, config=config, agents=lambda env: agents))
    for name in ("flurm_consensus", "flurm_tracer"):
        system.spawn(Silent, name=name)
    system.spawn(NodeManager, name="flurm_node_manager")
    for _ in range(3):
        system.cast("flurm_node_manager", Carry(core.effects))
    system.sleep(6.9)
    assert agent.Kind.REGISTER not in agents.kinds
    system.sleep(0.2)
    assert agents.kinds.count(agent.Kind.REGISTER) == 1


def test_a_launch_that_a_node_has_taken_is_not_sent_again_while_that_is_written_down():
    core = World(nodes=1)
    core.submit()
    core.schedule()  # as the state stays here, since nobody commits what nodes have said
    agents = Noting()
    system = Simulation(surroundings({"cluster": core.cluster}, config=Config(), agents=lambda env: agents))
    for name in ("flurm_consensus", "flurm_tracer"):
        system.spawn(Silent, name=name)
    system.spawn(NodeManager, name="flurm_node_manager")
    for _ in range(3):
        system.cast("flurm_node_manager", Carry((LaunchBatch(1),)))
        system.sleep(1)
    assert agents.kinds.count(agent.Kind.LAUNCH) == 1
    system.sleep(5)
    system.cast("flurm_node_manager", Carry((LaunchBatch(1),)))
    system.settle()
    assert agents.kinds.count(agent.Kind.LAUNCH) == 2


class Unkillable(Noting):
    """Agents whose nodes never get rid of a job."""

    def start(self, task, attempt, cluster, tell):
        self.kinds.append(task.kind)
        tell(agent.Sent(task, attempt, reached=True, done=task.kind is not agent.Kind.TERMINATE, retry_after_s=30.0))


def watching(cluster, agents, **settings):
    config = Config(heartbeat_interval=7001, **settings)
    system = Simulation(surroundings({"cluster": cluster}, config=config, agents=lambda env: agents, node_uids={}))
    for name in ("flurm_consensus", "flurm_tracer"):
        system.spawn(Silent, name=name)
    system.spawn(NodeManager, name="flurm_node_manager")
    return system


def test_a_job_that_does_not_end_is_not_told_so_more_and_more_often():
    core, agents = World(nodes=1), Unkillable()
    core.kill(core.start())
    watching(core.cluster, agents).sleep(210)
    assert 30 <= agents.kinds.count(agent.Kind.TERMINATE) <= 210 / 7 + 210 / 30 + 1


def test_nothing_is_remembered_of_a_node_that_was_deleted():
    system = watching(World(nodes=1).cluster, Answering())
    env = system.env
    for table in (env.published.loads, env.node_uids):
        table.update(n1=0, gone=0)
    system.info("flurm_node_manager", agent.Sent(agent.Task(agent.Kind.PING, "gone"), 0, reached=False, done=False))
    system.sleep(8)
    assert [*env.published.loads, *env.node_uids] == ["n1", "n1"]
    assert system.call("flurm_node_manager", "status")["failures"] == {}


class Beginning(Silent):
    """Consensus that began before the snapshot of its state manager's predecessor was on disk, and commits all anew."""

    def handle_call(self, request, sender, told):
        return Reply(Recovered(dump(World(nodes=1).cluster), 3), told)


def test_what_the_snapshot_holds_is_not_applied_again_where_consensus_did_not_know_of_it():
    config = SimpleNamespace(raft_snapshot_interval=1000, member_name="c1")
    system = Simulation(surroundings({"members": Configuration(voters=("c1",))}, config=config))
    system.spawn(Beginning, name="flurm_consensus")
    for name in ("flurm_node_manager", "flurm_job_manager", "flurm_scheduler_engine"):
        system.spawn(Silent, name=name)
    manager = system.spawn(StateManager, name="flurm_state_manager")
    before = system.env.published.cluster
    entries = [Entry(index, 1, EntryKind.COMMAND, encode(Wake(now_s=2000))) for index in range(1, 6)]
    system.cast(manager, Committed(entries, [None] * 5))
    system.settle()
    assert system.env.published.cluster_index == 5
    assert system.env.published.cluster.version == before.version + 2
    system.cast(manager, Committed(entries[4:], [None]))
    system.settle()
    assert system.find("flurm_state_manager") is None, "a repeated entry is a bug"


def test_a_controller_that_lost_the_lead_while_its_state_manager_was_dead_is_no_longer_in_charge():
    published = {"members": Configuration(voters=("c1",)), "in_charge": True}
    system = Simulation(surroundings(published, config=SimpleNamespace()))
    system.spawn(Beginning, name="flurm_consensus")
    system.spawn(StateManager, name="flurm_state_manager")
    assert not system.env.published.in_charge


@pytest.mark.parametrize(("term", "in_charge"), [(4, True), (3, False)])
def test_a_leader_whose_new_state_manager_finds_no_entry_behind_the_snapshot_goes_by_its_term(term, in_charge):
    class Leading(Silent):
        def handle_call(self, request, sender, told):
            return Reply(Recovered(dump(World(nodes=1).cluster), 3, leading_term=4, term=term), told)

    system = Simulation(surroundings({"members": Configuration(voters=("c1",))}, config=SimpleNamespace()))
    system.spawn(Leading, name="flurm_consensus")
    system.spawn(StateManager, name="flurm_state_manager")
    assert system.env.published.in_charge is in_charge


class Losing:
    """A store whose disk dropped scripts that it failed to sync."""

    def take_snapshot(self, *_):
        raise BlobsLost(Path("packs"), 2)


def test_a_state_manager_that_is_told_of_lost_scripts_begins_anew_so_that_the_log_brings_them():
    published = {"members": Configuration(voters=("c1",)), "log_writer": object()}
    system = Simulation(surroundings(published, config=SimpleNamespace(), store=Losing()))
    system.spawn(Beginning, name="flurm_consensus")
    manager = system.spawn(StateManager, name="flurm_state_manager")
    system.cast(manager, TakeSnapshot(3))
    system.settle()
    assert system.find("flurm_state_manager") is None


def test_a_follower_waits_for_a_leader_as_long_as_the_message_timeout_of_now():
    published, clock, timeouts_s = Published(), Time(), [10.0]
    published.in_charge, published.members = False, Configuration(voters=("c1", "c2"))
    follower = Forwarder("c1", SimpleNamespace(), published, lambda: timeouts_s[-1], clock)
    timeouts_s.append(60.0)
    began_s = clock.monotonic()
    with pytest.raises(NobodyInCharge):
        follower.ask(Forwarded("c1/1", b"", 0, 0, ("", 0)), False)
    assert 50 < clock.monotonic() - began_s <= 60
