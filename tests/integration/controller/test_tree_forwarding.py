"""The termination of a wide job, and the pings of a large cluster, through the forwarding tree."""

import contextlib
import queue
import shlex
import socketserver
import threading
import time

import pytest

from flurm.config import Config
from flurm.controller.agent import tree_forwarding
from flurm.controller.agent.pool import AgentPool
from flurm.controller.agent.tasks import AgentTask, TaskKind
from flurm.controller.messages import ExecuteEffects
from flurm.core import commands as c
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.tables import put_node
from flurm.net import rpc
from protocol.auth import Authenticator, MungeKey, Signer
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.exchange import make_reply
from protocol.forward import FanOut, make_forward_failure
from protocol.frame import RetItem, decode_frame
from protocol.hostlist import expand
from protocol.messages import PingResponse, ReturnCode
from protocol.versions import NEWEST
from tests.support.controller.actor_io import hosted_in_actor
from tests.support.controller_environment import make_controller_env
from tests.support.core.world import ROOT, World, parse_job_target
from tests.support.simulation.regressions_helpers import RecordingAgents, start_node_manager
from tests.support.slurm.flurm_cluster import PROGRAMS, FlurmCluster
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

NODES, WIDTH = tree_forwarding.MIN_NODES, 4
SIGNER = Signer(MungeKey(bytes(64)), 0, 0)
RC, COMPLETE = MessageType.RESPONSE_SLURM_RC, ReturnCode(Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE)


@pytest.fixture
def world():
    """Return a cluster in which job 1 has been cancelled and is completing on all nodes."""
    world = World(nodes=NODES)
    world.kill(world.start(min_nodes=NODES))
    return world


def terminations(world):
    return [AgentTask(TaskKind.TERMINATE, name, 1) for name in world.cluster.node_order]


def change_node(world, name, **changes):
    world.cluster = put_node(world.cluster, world.cluster.nodes[name].with_(**changes))


def forward_to_all(frame, replacement=None):
    """Reply for the head and all nodes behind it. `replacement` is one node's different reply."""
    items = {name: RetItem(name, RC, 0, COMPLETE) for name in expand(frame.forward.nodes)} if frame.forward else {}
    if replacement is not None and replacement.node_name in items:
        items[replacement.node_name] = replacement
    return make_reply(frame, RC, COMPLETE, signer=SIGNER, ret_list=list(items.values()))


def terminate(world, reply_as_head):
    """Terminate the job, check that every node is released once, and return the frames that were sent."""
    frames, results = run_forwarded(world, reply_as_head)
    released = [command.node for result in results for command in result.commands]
    assert sorted(released) == sorted(world.cluster.node_order)
    return frames


def run_forwarded(world, reply_as_head, tasks=None):
    """Run `tasks`, by default the job's terminations, and return the frames that were sent and the tasks' results."""
    frames, results = [], queue.SimpleQueue()

    class Daemons(socketserver.ThreadingTCPServer):
        request_queue_size = 2 * NODES

        def finish_request(self, connection, _):
            frames.append(frame := decode_frame(rpc.receive(connection, time.monotonic() + 30, 1 << 20)))
            if (reply := reply_as_head(frame) if frame.forward else forward_to_all(frame)) is None:
                connection.recv(1)  # Hang until the controller gives up.
            else:
                connection.sendall(reply)

    with Daemons(("127.0.0.1", 0), None) as server, contextlib.ExitStack() as stack:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        stack.callback(server.shutdown)
        for name in world.cluster.node_order:
            change_node(world, name, address="127.0.0.1", port=server.server_address[1])
        env = make_controller_env(
            {"cluster": world.cluster, "is_active_leader": True},
            config=Config(tree_width=WIDTH), authority=Authenticator(SIGNER), node_uids={},
        )  # fmt: skip
        agents = stack.enter_context(hosted_in_actor(AgentPool, env))
        agents.start_forwarded(tasks or terminations(world), world.cluster, results.put)
        return frames, [results.get(timeout=30) for _ in range(NODES)]


@pytest.mark.keys("TreeWidth")
def test_controller_contacts_one_node_per_branch(world):
    assert len(terminate(world, forward_to_all)) == WIDTH


@pytest.mark.parametrize(
    "failure", [make_forward_failure("n2"), RetItem("n2", RC, 0, ReturnCode(Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET))]
)
def test_node_that_does_not_confirm_is_contacted_directly(world, failure):
    assert len(terminate(world, lambda frame: forward_to_all(frame, failure))) == WIDTH + 1


@pytest.mark.parametrize("reply", [None, b"", b"\0\0\0\2no"], ids=["hangs", "closes", "malformed"])
def test_nodes_behind_a_failed_head_are_contacted_directly(world, monkeypatch, reply):
    monkeypatch.setattr(tree_forwarding, "TIMEOUT_S", 0.3)
    assert sum(frame.forward is None for frame in terminate(world, lambda _: reply)) == NODES


@pytest.mark.parametrize("function", ["branches_of", "confirmed_responses"])
def test_every_task_is_retried_after_an_unexpected_error(world, monkeypatch, function):
    monkeypatch.setattr(tree_forwarding, function, lambda *_: 1 / 0)
    _, results = run_forwarded(world, forward_to_all)
    assert {result.task for result in results if result.reached and not result.done} == set(terminations(world))


def ping(world, reply_as_head):
    return run_forwarded(world, reply_as_head, [AgentTask(TaskKind.PING, name) for name in world.cluster.node_order])


def test_pings_share_one_request_and_report_each_node_load(world):
    load = RetItem("n2", MessageType.RESPONSE_PING_SLURMD, 0, PingResponse(cpu_load=7, free_mem=9))
    frames, results = ping(world, lambda frame: forward_to_all(frame, load))
    assert len(frames) == 1
    assert {result.task.node: result.load[:2] for result in results if result.load} == {"n2": (7, 9)}


def test_failed_relay_does_not_count_as_a_missed_ping(world):
    frames, results = ping(world, lambda _: b"")
    assert len(frames) == 1 + NODES
    assert all(result.reached for result in results)


def test_node_that_has_to_register_is_asked_directly(world):
    change_node(world, "n2", state=NodeState.DOWN)
    frames, _ = ping(world, forward_to_all)
    assert [f.forward for f in frames if f.msg_type == MessageType.REQUEST_NODE_REGISTRATION_STATUS] == [None]


def test_relay_of_a_deep_branch_replies_before_the_controller_gives_up():
    names = [f"n{number}" for number in range(500)]
    relay = FanOut(tree_forwarding.forward_header(names, 2), names, NEWEST, relay_name="head")
    relay.start(now_s=0)
    assert relay.deadline_s < tree_forwarding.TIMEOUT_S


def test_daemons_of_different_releases_do_not_share_a_branch(world):
    change_node(world, "n2", facts=world.cluster.nodes["n2"].facts.with_(protocol_version=NEWEST))
    assert [frame.forward for frame in terminate(world, forward_to_all) if frame.version == NEWEST] == [None]


def test_requeued_job_is_terminated_directly():
    world = World(nodes=NODES)
    job_id = world.start(min_nodes=NODES)
    world.do(c.RequeueJob(now_s=world.now_s, user_id=ROOT, target=parse_job_target(job_id)))
    assert world.job(job_id).completing
    assert tree_forwarding.forwardable_tasks(terminations(world), world.cluster, WIDTH) == []


def test_large_tree_width_turns_forwarding_off(world):
    assert tree_forwarding.forwardable_tasks(terminations(world), world.cluster, 65533) == []


@pytest.mark.parametrize("flag", [NodeFlag.NO_RESPOND, NodeFlag.CLOUD, NodeFlag.DYNAMIC_NORM])
def test_node_manager_keeps_unsuitable_nodes_out_of_the_tree(world, flag):
    change_node(world, "n1", flags=flag)
    agents, forwarded = RecordingAgents(), []
    agents.start_forwarded = lambda tasks, *_: forwarded.extend(tasks)
    system = start_node_manager(world.cluster, agents)
    system.sleep(0.1)
    system.env.published.is_active_leader = True
    system.cast("flurm_node_agent", ExecuteEffects(world.effects))
    system.sleep(0.1)
    assert forwarded == terminations(world)[1:]
    assert TaskKind.TERMINATE in agents.kinds


RECORD_CONFIRMATIONS = f"""
from flurm.controller.agent import tree_forwarding
def record(*args, original=tree_forwarding.confirmed_responses):
    with open("{CLUSTER_DIR}/confirmed", "a") as file:
        print(*(responses := original(*args)), file=file)
    return responses
tree_forwarding.MIN_NODES, tree_forwarding.confirmed_responses = 4, record
"""


@thorough_only
@pytest.mark.parametrize(("release", "slurmd"), [("22.05", False), ("22.05", True), ("26.05", True)])
def test_real_daemons_confirm_a_forwarded_termination(release, slurmd):
    if reason := skip_reason(release):
        pytest.skip(reason)
    with FlurmCluster(release, ("TreeWidth=2",), slurmd=slurmd) as cluster:
        code = shlex.quote(f"exec({RECORD_CONFIRMATIONS!r}, {{}})")
        cluster.sandbox.run(f"{PROGRAMS}/flurm eval --config {CLUSTER_DIR}/flurm.toml {code}")
        cluster.client("sbatch -N4 -o /dev/null --wrap true")
        wait_until(lambda: not cluster.client("squeue -h").stdout)
        wait_until(lambda: len(cluster.sandbox.run(f"cat {CLUSTER_DIR}/confirmed").stdout.split()) == 4)


@thorough_only
@pytest.mark.parametrize(("release", "slurmd"), [("22.05", False), ("22.05", True), ("26.05", True)])
def test_real_daemons_confirm_a_forwarded_ping(release, slurmd):
    if reason := skip_reason(release):
        pytest.skip(reason)
    with FlurmCluster(release, ("TreeWidth=2", "SlurmdTimeout=9"), slurmd=slurmd) as cluster:
        code = shlex.quote(f"exec({RECORD_CONFIRMATIONS + 'tree_forwarding.LARGE_CLUSTER_NODES = 4'!r}, {{}})")
        cluster.sandbox.run(f"touch {CLUSTER_DIR}/confirmed")
        cluster.sandbox.run(f"{PROGRAMS}/flurm eval --config {CLUSTER_DIR}/flurm.toml {code}")
        wait_until(lambda: cluster.sandbox.run(f"awk 'NF == 4' {CLUSTER_DIR}/confirmed").stdout, 60)
