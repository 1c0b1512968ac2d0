"""Timeouts and isolation of controller RPCs to nodes that are unreachable, silent or slow to resolve."""

import contextlib
import itertools
import pwd
import queue
import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from types import SimpleNamespace

import pytest

from flurm.config import Config
from flurm.controller.agent import node_rpcs
from flurm.controller.agent.pool import AgentPool
from flurm.core.records.cluster import Cluster
from flurm.core.records.nodes import Node
from flurm.core.records.tables import put_job
from flurm.net import fanout, rpc
from flurm.slurm import name_service
from protocol.auth import Authenticator, MungeKey, Signer
from protocol.constants import MessageType
from tests.support.controller.actor_io import hosted_in_actor
from tests.support.controller.in_process import free_ports
from tests.support.controller_environment import make_controller_env
from tests.support.core.world import ALICE, World
from tests.support.flurmd.fake_controller import FakeController
from tests.support.waiting import wait_until


@contextlib.contextmanager
def saturated_port() -> Iterator[int]:
    """Yield a port whose listen backlog is full, so that new connections hang."""
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        for _ in range(8):
            waiting = stack.enter_context(socket.socket())
            waiting.setblocking(False)
            waiting.connect_ex(listener.getsockname())
        yield listener.getsockname()[1]


@pytest.fixture
def make_agents() -> Iterator[Callable[..., AgentPool]]:
    """Yield a factory that builds node agents from configuration settings."""
    with contextlib.ExitStack() as stack:

        def make(**settings: int) -> AgentPool:
            authority = Authenticator(Signer(MungeKey(bytes(64)), 0, 0))
            env = make_controller_env(config=Config(**settings), authority=authority, node_uids={})
            node_rpcs._candidate_daemon_uids(env.config)  # A task that waits for a lookup needs the published state.
            return stack.enter_context(hosted_in_actor(AgentPool, env))

        yield make


@pytest.fixture
def fake_dns(monkeypatch):
    """Resolve every .test name to 127.0.0.1.

    Names that start with "slow" block until the `answers` event is set or `slow_s` has passed.
    """
    real_getaddrinfo, service = socket.getaddrinfo, SimpleNamespace(answers=threading.Event(), slow_s=30, asked=[])

    def getaddrinfo(host, *args, **kwargs):
        if host.startswith("slow"):
            service.asked.append(host)
            service.answers.wait(service.slow_s)
        return real_getaddrinfo("127.0.0.1" if host.endswith(".test") else host, *args, **kwargs)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    yield service
    service.answers.set()


def cluster_with_nodes(*ports: int, hosts: Sequence[str] = ()) -> Cluster:
    """Build a cluster state with one node for each port."""
    cluster = Cluster()
    for index, port in enumerate(ports):
        node = Node(name=f"n{index}", index=index, address=hosts[index] if hosts else "127.0.0.1", port=port)
        cluster = cluster.with_(nodes=cluster.nodes.set(node.name, node))
    return cluster


@pytest.mark.keys("TCPTimeout", "MessageTimeout")
@pytest.mark.parametrize(("tcp_timeout", "message_timeout"), [(1, 30), (0, 2)])
def test_connect_to_node_gives_up_after_tcp_timeout(make_agents, tcp_timeout, message_timeout):
    results: queue.SimpleQueue[node_rpcs.TaskResult] = queue.SimpleQueue()
    with saturated_port() as port:
        agent_pool = make_agents(tcp_timeout=tcp_timeout, message_timeout=message_timeout)
        agent_pool.start(node_rpcs.AgentTask(node_rpcs.TaskKind.HEALTH, "n0"), 1, cluster_with_nodes(port), results.put)
        sent = results.get(timeout=30)
    timeout_s = tcp_timeout or message_timeout
    assert not sent.reached and timeout_s <= sent.duration_us / 1e6 < timeout_s + 10


@pytest.mark.parametrize("accepts", [False, True])
def test_unresponsive_nodes_do_not_delay_other_nodes(make_agents, accepts):
    results: queue.SimpleQueue[node_rpcs.TaskResult] = queue.SimpleQueue()
    with saturated_port() as full, socket.create_server(("127.0.0.1", 0), backlog=200) as unresponsive:
        dead = unresponsive.getsockname()[1] if accepts else full
        cluster = cluster_with_nodes(*[dead] * 100, free_ports(1)[0])
        agent_pool = make_agents(tcp_timeout=30, message_timeout=30)
        for index in range(100):
            agent_pool.start(
                node_rpcs.AgentTask(node_rpcs.TaskKind.NOTIFY, f"n{index}", text="x"), 1, cluster, results.put
            )
        agent_pool.start(node_rpcs.AgentTask(node_rpcs.TaskKind.NOTIFY, "n100", text="x"), 1, cluster, results.put)
        sent = results.get(timeout=10)
    assert (sent.task.node, "refused" in sent.error) == ("n100", True)


@pytest.mark.parametrize("kind", [node_rpcs.TaskKind.PING, node_rpcs.TaskKind.REGISTER])
def test_stopped_or_hung_daemon_is_distinguished_from_dead_host(make_agents, kind):
    results: queue.SimpleQueue[node_rpcs.TaskResult] = queue.SimpleQueue()
    with saturated_port() as full, socket.create_server(("127.0.0.1", 0)) as unresponsive:
        cluster, agent_pool = (
            cluster_with_nodes(free_ports(1)[0], unresponsive.getsockname()[1], full),
            make_agents(message_timeout=1),
        )
        for name in cluster.nodes:
            agent_pool.start(node_rpcs.AgentTask(kind, name), 1, cluster, results.put)
        host_is_up = {sent.task.node: sent.is_host_up for sent in (results.get(timeout=30) for _ in range(3))}
    assert host_is_up == {"n0": True, "n1": True, "n2": False}


@pytest.mark.parametrize("timeouts", [{"connect_s": 0.1}, {"timeout_s": 1.0}])
def test_second_address_is_tried_when_first_is_silent(monkeypatch, timeouts):
    monkeypatch.setattr(fanout, "resolve_host", lambda host: ["127.0.0.1", "::1"])
    results = queue.SimpleQueue()
    with contextlib.ExitStack() as stack:
        port, sender = (
            stack.enter_context(saturated_port()),
            stack.enter_context(hosted_in_actor(fanout.RpcFanout)),
        )
        try:
            node = stack.enter_context(socket.create_server(("::1", port), family=socket.AF_INET6))
        except OSError:
            pytest.skip("no IPv6 here")
        sender.send(("both.test", port), b"", results.put, **timeouts)
        node.settimeout(5)
        node.accept()[0].close()


def test_unused_hosts_expire_from_address_cache(monkeypatch, fake_dns):
    monkeypatch.setattr(fanout, "DNS_TTL_S", 0.0)
    results = queue.SimpleQueue()
    with hosted_in_actor(fanout.RpcFanout) as sender:
        for host in ("a.test", "b.test", "c.test"):
            with socket.create_server(("127.0.0.1", 0)) as node:
                sender.send((host, node.getsockname()[1]), b"", results.put, timeout_s=60)
                node.settimeout(60)
                node.accept()[0].close()
                assert results.get(timeout=60) is None
        assert sender.apply(lambda hosted: list(hosted._dns_cache)) == ["c.test"]


@pytest.mark.parametrize("kind", [node_rpcs.TaskKind.NOTIFY, node_rpcs.TaskKind.HEALTH])
def test_slow_dns_for_some_nodes_does_not_delay_others(make_agents, fake_dns, kind):
    results: queue.SimpleQueue[node_rpcs.TaskResult] = queue.SimpleQueue()
    cluster = cluster_with_nodes(*free_ports(1) * 21, hosts=[*(f"slow{n}.test" for n in range(20)), "quick.test"])
    agent_pool = make_agents(tcp_timeout=30, message_timeout=30)
    for index in range(21):
        agent_pool.start(node_rpcs.AgentTask(kind, f"n{index}", text="x"), 1, cluster, results.put)
    sent = results.get(timeout=5)
    assert (sent.task.node, "refused" in sent.error) == ("n20", True)


def test_dns_lookup_that_outlasts_an_attempt_is_reused_by_the_next(fake_dns):
    results = queue.SimpleQueue()
    with hosted_in_actor(fanout.RpcFanout) as sender:
        address = ("slow.test", free_ports(1)[0])
        sender.send(address, b"", results.put, timeout_s=0.01)
        assert "timed out" in str(results.get(timeout=5))
        sender.send(address, b"", results.put, timeout_s=30, connect_s=5)
        fake_dns.answers.set()
        assert "refused" in str(results.get(timeout=10)) and fake_dns.asked == ["slow.test"]


@pytest.mark.parametrize(("reads", "outcome"), [(None, bytes), (25, rpc.SlowUploadError), (0, rpc.UnreachableError)])
def test_large_request_does_not_time_out_while_making_progress(reads, outcome):
    results, remaining = queue.SimpleQueue(), 600_000
    with hosted_in_actor(fanout.RpcFanout) as sender, socket.create_server(("127.0.0.1", 0)) as node:
        node.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192)
        sender.send(node.getsockname(), bytes(remaining), results.put, timeout_s=0.5)
        with node.accept()[0] as connection:
            for _ in itertools.islice(itertools.count(), reads):
                time.sleep(0.01)  # simulates a slow link
                if not (remaining := remaining - len(connection.recv(8192))):
                    connection.sendall(b"\0\0\0\4well")
                    break
            if reads:
                connection.close()
            assert type(results.get(timeout=10)) is outcome


def test_dns_time_does_not_count_against_node_connect_timeout(fake_dns):
    fake_dns.slow_s, results = 0.25, queue.SimpleQueue()
    with hosted_in_actor(fanout.RpcFanout) as sender:
        sender.send(("slow.test", free_ports(1)[0]), b"", results.put, connect_s=0.2)
        assert "refused" in str(results.get(timeout=10))


def test_dns_time_does_not_count_against_controller_rpc_timeout(fake_dns, monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: 20.0 * len(fake_dns.asked), time=rpc.time.time)
    monkeypatch.setattr(rpc, "time", clock)
    fake_dns.answers.set()
    signer = Signer(MungeKey(bytes(64)), 0, 0)
    with contextlib.closing(FakeController(signer)) as controller:
        address = ("slow.test", controller.address[1])
        assert rpc.call(address, MessageType.REQUEST_PING, None, version=0x2A00, signer=signer).body is not None


def test_slow_user_lookup_blocks_no_other_rpc_and_respects_cancellation(monkeypatch):
    release, lookups, results = threading.Event(), [], queue.SimpleQueue()

    def getpwuid(uid):
        lookups.append(uid)
        release.wait(30)
        raise KeyError(uid)

    monkeypatch.setattr(name_service, "_cache", {})
    monkeypatch.setattr(pwd, "getpwuid", getpwuid)
    world = World(cpus=20)
    jobs = [world.submit(group_proven=True) for _ in range(20)]
    world.schedule()
    node_rpcs._candidate_daemon_uids(Config())
    env = make_controller_env(
        {"cluster": world.cluster, "is_active_leader": True}, config=Config(), node_uids={},
        authority=Authenticator(Signer(MungeKey(bytes(64)), 0, 0)),
        store=SimpleNamespace(blobs=SimpleNamespace(get=lambda _: b"")),
    )  # fmt: skip
    with hosted_in_actor(AgentPool, env) as agent_pool:
        try:
            for job in jobs:
                agent_pool.start(
                    node_rpcs.AgentTask(node_rpcs.TaskKind.LAUNCH, world.job(job).batch_host, job),
                    0,
                    world.cluster,
                    results.put,
                )
            agent_pool.start(
                node_rpcs.AgentTask(node_rpcs.TaskKind.NOTIFY, "n0", text="x"),
                0,
                cluster_with_nodes(*free_ports(1)),
                results.put,
            )
            assert "refused" in results.get(timeout=5).error
            assert wait_until(lambda: lookups) == [ALICE]
            for job in jobs:
                world.kill(job)
            env.published.cluster = world.cluster
        finally:
            release.set()
        assert {(sent.done, sent.error) for sent in (results.get(timeout=5) for _ in jobs)} == {(True, "")}


@pytest.mark.parametrize("is_state_stale", [False, True])
def test_rpcs_per_node_are_limited_and_stale_launches_are_not_sent(monkeypatch, is_state_stale):
    in_flight, results = queue.SimpleQueue(), queue.SimpleQueue()

    def fake_launch(task, attempt, *_):
        yield node_rpcs.AgentRpc((task, 0), MessageType.REQUEST_PING, None, 0x2A00, 0)

    monkeypatch.setitem(node_rpcs._NODE_HANDLERS, node_rpcs.TaskKind.LAUNCH, fake_launch)
    monkeypatch.setattr(fanout.RpcFanout, "send", lambda _, to, __, on_done, **___: in_flight.put((to[0], on_done)))
    monkeypatch.setattr("flurm.controller.agent.pool.MAX_IN_FLIGHT_PER_NODE", 2)
    world = World(cpus=40)
    started = (world.start() for _ in itertools.count())
    jobs = list(itertools.islice((job for job in started if world.job(job).batch_host == "n1"), 4))
    tasks = [node_rpcs.AgentTask(node_rpcs.TaskKind.LAUNCH, "n1", job) for job in jobs]
    before = world.cluster = put_job(world.cluster, world.job(jobs[3]).with_(launch="wanted"))
    world.kill(jobs[2])
    published = {
        "cluster": world.cluster,
        "is_active_leader": True,
        "members": SimpleNamespace(voters=("c1", "c2", "c3")),
    }
    if is_state_stale:
        published["recent_until_s"] = 0.0
    env = make_controller_env(published, config=Config(), authority=Authenticator(Signer(MungeKey(bytes(64)), 0, 0)))
    with hosted_in_actor(AgentPool, env) as agent_pool:
        for task in tasks:
            agent_pool.start(task, 0, before, results.put)
        first = [in_flight.get_nowait() for _ in range(in_flight.qsize())]
        assert [task for task, _ in first] == tasks[:2]
        agent_pool.apply(lambda _: first[0][1](rpc.UnreachableError()))
        assert [results.get(timeout=10).task for _ in range(2)] == [tasks[0], tasks[2]]
        if is_state_stale:
            last = results.get(timeout=10)
            assert (last.task, last.done, in_flight.empty()) == (tasks[3], False, True)
        else:
            assert in_flight.get(timeout=10)[0] == tasks[3]


def test_connections_of_one_kind_are_bounded_and_do_not_hold_up_another(make_agents, monkeypatch):
    monkeypatch.setattr("flurm.controller.agent.pool.MAX_RETRIES", 2)
    results, agent_pool = queue.SimpleQueue(), make_agents(message_timeout=30)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        cluster = cluster_with_nodes(*[silent.getsockname()[1]] * 5, *free_ports(1))
        for name, attempt in (*((f"n{index}", 1) for index in range(5)), ("n5", 0)):
            agent_pool.start(node_rpcs.AgentTask(node_rpcs.TaskKind.NOTIFY, name), attempt, cluster, results.put)
        assert results.get(timeout=10).task.node == "n5"
        assert agent_pool.apply(lambda pool: len(pool._fanout._waiting)) == 2


def test_killed_actor_closes_its_connections():
    with hosted_in_actor(fanout.RpcFanout) as sender, socket.create_server(("127.0.0.1", 0)) as node:
        sender.send(node.getsockname(), b"", print, timeout_s=60)
        loop = sender.apply(lambda hosted: hosted._loop)
        loop._system.kill(loop._pid)
        with node.accept()[0] as connection:
            connection.settimeout(10)
            assert connection.recv(1) == b""
