"""How long a controller waits for a node that does not take its connection."""

from __future__ import annotations

import contextlib
import queue
import socket
from collections.abc import Callable, Iterator

import pytest

from actors.net import agent
from actors.net.agents import Agents
from flurm.config import Config
from flurm.core.records.cluster import Cluster
from flurm.core.records.nodes import Node
from flurm.net import post
from protocol.auth import Authority, MungeKey, Signer
from tests.application.controllers import free_ports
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


def nodes(*ports: int) -> Cluster:
    """A cluster of nodes that listen there."""
    cluster = Cluster()
    for index, port in enumerate(ports):
        node = Node(name=f"n{index}", index=index, address="127.0.0.1", port=port)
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


def test_hosts_that_are_asked_no_more_are_forgotten(monkeypatch):
    monkeypatch.setattr(post, "FOUND_S", 0.0)
    came = queue.SimpleQueue()
    with contextlib.closing(post.Post("asks")) as asking:
        for host in ("127.0.0.1", "127.0.0.2", "127.0.0.3"):
            with socket.create_server((host, 0)) as node:
                asking.send(node.getsockname(), b"", came.put, timeout_s=60)
                node.settimeout(60)
                node.accept()[0].close()
                assert came.get(timeout=60) is None
        assert list(asking._found) == ["127.0.0.3"]
