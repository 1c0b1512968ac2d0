"""How long a controller waits for a node that does not take its connection."""

from __future__ import annotations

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

from actors.net import agent
from actors.net.agents import Agents
from flurm.bridge import users
from flurm.config import Config
from flurm.core.records.cluster import Cluster
from flurm.core.records.nodes import Node
from flurm.core.records.tables import put
from flurm.net import post, rpc
from protocol.auth import Authority, MungeKey, Signer
from protocol.constants import MessageType
from tests.application.controllers import free_ports, until
from tests.core.world import ALICE, World
from tests.node_daemon.controller import FakeController
from tests.surroundings import surroundings


@contextlib.contextmanager
def full_port() -> Iterator[int]:
    """A port whose listener takes no further connection: who comes now waits."""
    with contextlib.ExitStack() as held:
        listener = held.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        for _ in range(8):
            waiting = held.enter_context(socket.socket())
            waiting.setblocking(False)
            waiting.connect_ex(listener.getsockname())
        yield listener.getsockname()[1]


@pytest.fixture
def agents() -> Iterator[Callable[..., Agents]]:
    """Agents of a site with these settings."""
    with contextlib.ExitStack() as made:

        def make(**settings: int) -> Agents:
            authority = Authority(Signer(MungeKey(bytes(64)), 0, 0))
            env = surroundings(config=Config(**settings), authority=authority, node_uids={})
            return made.enter_context(contextlib.closing(Agents(env)))

        yield make


@pytest.fixture
def names(monkeypatch):
    """Every name in .test is this host; one that begins with `slow` only after `answers` is set, or `slow_s`."""
    look_up, service = socket.getaddrinfo, SimpleNamespace(answers=threading.Event(), slow_s=30, asked=[])

    def getaddrinfo(host, *rest, **how):
        if host.startswith("slow"):
            service.asked.append(host)
            service.answers.wait(service.slow_s)
        return look_up("127.0.0.1" if host.endswith(".test") else host, *rest, **how)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    yield service
    service.answers.set()


def nodes(*ports: int, hosts: Sequence[str] = ()) -> Cluster:
    """A cluster of nodes that listen there."""
    cluster = Cluster()
    for index, port in enumerate(ports):
        node = Node(name=f"n{index}", index=index, address=hosts[index] if hosts else "127.0.0.1", port=port)
        cluster = cluster.with_(nodes=cluster.nodes.set(node.name, node))
    return cluster


@pytest.mark.keys("TCPTimeout", "MessageTimeout")
@pytest.mark.parametrize(("tcp_timeout", "message_timeout"), [(1, 30), (0, 2)])
def test_a_node_that_takes_no_connection_is_given_up_after_tcp_timeout(agents, tcp_timeout, message_timeout):
    told: queue.SimpleQueue[agent.Sent] = queue.SimpleQueue()
    with full_port() as port:
        made = agents(tcp_timeout=tcp_timeout, message_timeout=message_timeout)
        made.start(agent.Task(agent.Kind.HEALTH, "n0"), 1, nodes(port), told.put)
        sent = told.get(timeout=30)
    patience_s = tcp_timeout or message_timeout
    assert not sent.reached and patience_s <= sent.duration_us / 1e6 < patience_s + 10


@pytest.mark.parametrize("accepts", [False, True])
def test_nodes_that_take_no_connection_or_give_no_answer_keep_no_other_waiting(agents, accepts):
    told: queue.SimpleQueue[agent.Sent] = queue.SimpleQueue()
    with full_port() as full, socket.create_server(("127.0.0.1", 0), backlog=200) as mute:
        dead = mute.getsockname()[1] if accepts else full
        cluster = nodes(*[dead] * 100, free_ports(1)[0])
        made = agents(tcp_timeout=30, message_timeout=30)
        for index in range(100):
            made.start(agent.Task(agent.Kind.NOTIFY, f"n{index}", text="x"), 1, cluster, told.put)
        made.start(agent.Task(agent.Kind.NOTIFY, "n100", text="x"), 1, cluster, told.put)
        sent = told.get(timeout=10)
    assert (sent.task.node, "refused" in sent.error) == ("n100", True)


@pytest.mark.parametrize("kind", [agent.Kind.PING, agent.Kind.REGISTER])
def test_a_machine_whose_daemon_is_stopped_or_hangs_is_told_from_none(agents, kind):
    told: queue.SimpleQueue[agent.Sent] = queue.SimpleQueue()
    with full_port() as full, socket.create_server(("127.0.0.1", 0)) as mute:
        cluster, made = nodes(free_ports(1)[0], mute.getsockname()[1], full), agents(message_timeout=1)
        for name in cluster.nodes:
            made.start(agent.Task(kind, name), 1, cluster, told.put)
        found = {sent.task.node: sent.has_machine for sent in (told.get(timeout=30) for _ in range(3))}
    assert found == {"n0": True, "n1": True, "n2": False}


@pytest.mark.parametrize("times", [{"connect_s": 0.1}, {"timeout_s": 1.0}])
def test_a_node_whose_first_address_is_silent_is_reached_at_its_second(monkeypatch, times):
    monkeypatch.setattr(post, "addresses_of", lambda host: ["127.0.0.1", "::1"])
    came = queue.SimpleQueue()
    with contextlib.ExitStack() as held:
        port, asking = held.enter_context(full_port()), held.enter_context(contextlib.closing(post.Post("asks")))
        try:
            node = held.enter_context(socket.create_server(("::1", port), family=socket.AF_INET6))
        except OSError:
            pytest.skip("no IPv6 here")
        asking.send(("both.test", port), b"", came.put, **times)
        node.settimeout(5)
        node.accept()[0].close()


def test_hosts_that_are_asked_no_more_are_forgotten(monkeypatch, names):
    monkeypatch.setattr(post, "FOUND_S", 0.0)
    came = queue.SimpleQueue()
    with contextlib.closing(post.Post("asks")) as asking:
        for host in ("a.test", "b.test", "c.test"):
            with socket.create_server(("127.0.0.1", 0)) as node:
                asking.send((host, node.getsockname()[1]), b"", came.put, timeout_s=60)
                node.settimeout(60)
                node.accept()[0].close()
                assert came.get(timeout=60) is None
        assert list(asking._found) == ["c.test"]


@pytest.mark.parametrize("kind", [agent.Kind.NOTIFY, agent.Kind.HEALTH])
def test_nodes_whose_names_are_slow_to_look_up_keep_no_other_waiting(agents, names, kind):
    told: queue.SimpleQueue[agent.Sent] = queue.SimpleQueue()
    cluster = nodes(*free_ports(1) * 21, hosts=[*(f"slow{n}.test" for n in range(20)), "quick.test"])
    made = agents(tcp_timeout=30, message_timeout=30)
    for index in range(21):
        made.start(agent.Task(kind, f"n{index}", text="x"), 1, cluster, told.put)
    sent = told.get(timeout=5)
    assert (sent.task.node, "refused" in sent.error) == ("n20", True)


def test_a_name_that_takes_longer_than_a_whole_attempt_is_known_to_the_next(names):
    came = queue.SimpleQueue()
    with contextlib.closing(post.Post("asks")) as asking:
        address = ("slow.test", free_ports(1)[0])
        asking.send(address, b"", came.put, timeout_s=0.01)
        assert "timed out" in str(came.get(timeout=5))
        asking.send(address, b"", came.put, timeout_s=30, connect_s=5)
        names.answers.set()
        assert "refused" in str(came.get(timeout=10)) and names.asked == ["slow.test"]


@pytest.mark.parametrize(("reads", "outcome"), [(None, bytes), (25, rpc.TooLarge), (0, rpc.Unreachable)])
def test_a_large_request_has_time_for_as_long_as_it_gets_on(reads, outcome):
    came, left = queue.SimpleQueue(), 600_000
    with contextlib.closing(post.Post("asks")) as asking, socket.create_server(("127.0.0.1", 0)) as node:
        node.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192)
        asking.send(node.getsockname(), bytes(left), came.put, timeout_s=0.5)
        with node.accept()[0] as connection:
            for _ in itertools.islice(itertools.count(), reads):
                time.sleep(0.01)  # a slow line
                if not (left := left - len(connection.recv(8192))):
                    connection.sendall(b"\0\0\0\4well")
                    break
            if reads:
                connection.close()
            assert type(came.get(timeout=10)) is outcome


def test_the_time_of_the_name_service_is_not_counted_against_a_node(names):
    names.slow_s, came = 0.25, queue.SimpleQueue()
    with contextlib.closing(post.Post("asks")) as asking:
        asking.send(("slow.test", free_ports(1)[0]), b"", came.put, connect_s=0.2)
        assert "refused" in str(came.get(timeout=10))


def test_nor_against_a_controller_that_has_the_request(names, monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: 20.0 * len(names.asked), time=rpc.time.time)
    monkeypatch.setattr(rpc, "time", clock)
    names.answers.set()
    signer = Signer(MungeKey(bytes(64)), 0, 0)
    with contextlib.closing(FakeController(signer)) as controller:
        address = ("slow.test", controller.address[1])
        assert rpc.call(address, MessageType.REQUEST_PING, None, version=0x2A00, signer=signer).body is not None


def test_a_user_who_is_slow_to_look_up_keeps_no_other_waiting_and_what_is_cancelled_meanwhile_stays_so(monkeypatch):
    answers, asked, told = threading.Event(), [], queue.SimpleQueue()

    def getpwuid(uid):
        asked.append(uid)
        answers.wait(30)
        raise KeyError(uid)

    monkeypatch.setattr(users, "_kept", {})
    monkeypatch.setattr(pwd, "getpwuid", getpwuid)
    world = World(cpus=20)
    jobs = [world.start(group_proven=True) for _ in range(20)]
    env = surroundings(
        {"cluster": world.cluster, "in_charge": True}, config=Config(), node_uids={},
        authority=Authority(Signer(MungeKey(bytes(64)), 0, 0)), store=SimpleNamespace(blobs={}),
    )  # fmt: skip
    with contextlib.closing(Agents(env)) as made:
        try:
            for job in jobs:
                made.start(agent.Task(agent.Kind.LAUNCH, world.job(job).batch_host, job), 0, world.cluster, told.put)
            made.start(agent.Task(agent.Kind.NOTIFY, "n0", text="x"), 0, nodes(*free_ports(1)), told.put)
            assert told.get(timeout=5).task.kind is agent.Kind.NOTIFY
            assert until(lambda: asked) == [ALICE]
            for job in jobs:
                world.kill(job)
            env.published.cluster = world.cluster
        finally:
            answers.set()
        assert {(sent.done, sent.error) for sent in (told.get(timeout=5) for _ in jobs)} == {(True, "")}


@pytest.mark.parametrize("has_stood_still", [False, True])
def test_a_node_has_few_orders_at_a_time_and_gets_none_that_may_be_called_off(monkeypatch, has_stood_still):
    begun, told = queue.SimpleQueue(), []

    def course(task, attempt, cluster, env, tell):
        begun.put((task, tell))
        return SimpleNamespace(task=task, go_on=lambda _: None)

    monkeypatch.setattr("actors.net.agents.Course", course)
    monkeypatch.setattr(users, "is_at_hand", lambda _: True)
    monkeypatch.setattr("actors.net.agents.OF_ONE_NODE", 2)
    world = World(cpus=40)
    started = (world.start() for _ in itertools.count())
    jobs = list(itertools.islice((job for job in started if world.job(job).batch_host == "n1"), 4))
    tasks = [agent.Task(agent.Kind.LAUNCH, "n1", job) for job in jobs]
    before = world.cluster = put(world.cluster, world.job(jobs[3]).with_(launch="wanted"))
    world.kill(jobs[2])
    published = {"cluster": world.cluster, "in_charge": True, "members": SimpleNamespace(voters=("c1", "c2", "c3"))}
    if has_stood_still:
        published["recent_until_s"] = 0.0
    with contextlib.closing(Agents(surroundings(published))) as made:
        for task in tasks:
            made.start(task, 0, before, told.append)
        first = [begun.get_nowait() for _ in range(begun.qsize())]
        assert [task for task, _ in first] == tasks[:2]
        first[0][1](agent.Sent(tasks[0], 0, reached=True, done=True))
        if has_stood_still:
            assert (told[-1].task, told[-1].done, begun.empty()) == (tasks[3], False, True)
        else:
            assert ([sent.task for sent in told], begun.get_nowait()[0]) == ([tasks[0], tasks[2]], tasks[3])
