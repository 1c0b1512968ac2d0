"""A node daemon that has never registered is of any release, and one that refuses the controller is as none."""

import time
from types import SimpleNamespace

import pytest

from actors.net.agent import Course, Kind, Task
from flurm.config import Config
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.gres import declared
from flurm.core.records.nodes import NodeFacts
from flurm.net import rpc
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import DecodeError
from protocol.messages import ReturnCode
from protocol.versions import NEWEST, Version
from tests.bridge.test_steps import a_job_of_two_nodes


@pytest.mark.parametrize("came", [rpc.NoAnswer("hung up"), DecodeError("frame", "length", 0, "HTTP, from 26.05")])
def test_it_is_asked_in_the_next_version_whether_it_hangs_up_or_speaks_another_language(came):
    cluster, _ = a_job_of_two_nodes()
    cluster = cluster.with_(nodes=cluster.nodes.set("n1", cluster.nodes["n1"].with_(facts=None)))
    env, told = SimpleNamespace(clock=time, config=Config(), node_uids={}), []
    course = Course(Task(Kind.PING, "n1"), 0, cluster, env, told.append)
    asked = [course.go_on(each).version for each in (None, came, came)]
    assert asked == [Version.V22_05, Version.V23_02, Version.V24_11]
    assert course.go_on(came) is None and not told[0].done


@pytest.mark.parametrize("kind", [Kind.PING, Kind.REGISTER])
def test_one_that_hangs_up_on_the_version_of_a_namesake_is_asked_to_register_in_its_own(kind):
    cluster, _ = a_job_of_two_nodes()
    node = cluster.nodes["n1"].with_(state=NodeState.IDLE, facts=NodeFacts(protocol_version=Version.V24_11))
    env, told = SimpleNamespace(clock=time, config=Config(), node_uids={}), []
    course = Course(Task(kind, "n1"), 0, cluster.with_(nodes=cluster.nodes.set("n1", node)), env, told.append)
    first, second = course.go_on(), course.go_on(rpc.NoAnswer("hung up"))
    assert first.version == Version.V24_11
    assert (second.version, second.msg_type) == (Version.V22_05, MessageType.REQUEST_NODE_REGISTRATION_STATUS)
    course.go_on(rpc.Answer(None, MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=0)))
    assert told[0].reached


@pytest.mark.parametrize("kind", [Kind.PING, Kind.REGISTER, Kind.TERMINATE])
@pytest.mark.parametrize(
    ("number", "hint"), [(Errno.ESLURM_USER_ID_MISSING, "SlurmUser"), (Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET, "key")]
)
def test_one_that_refuses_the_controller_has_not_answered(kind, number, hint):
    """Or its node would stay idle, and be given one job after the other."""
    cluster, _ = a_job_of_two_nodes()
    env = SimpleNamespace(clock=time, config=Config(), node_uids={}, authority=SimpleNamespace(launch_signer=None))
    course = Course(Task(kind, "n1", 4711), 0, cluster, env, (told := []).append)
    question = course.go_on()
    while question is not None:
        question = course.go_on(rpc.Answer(None, MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=number)))
    assert (told[0].reached, told[0].done, hint in told[0].error) == (False, False, True)


def test_a_node_whose_cards_are_not_known_is_asked_to_register_at_the_first_ping():
    """As after an import: until then no job gets one."""
    cluster, _ = a_job_of_two_nodes()
    node = cluster.nodes["n1"].with_(gres="gpu:2", state=NodeState.IDLE, facts=NodeFacts(protocol_version=NEWEST))
    env = SimpleNamespace(clock=time, config=Config(), node_uids={})

    def asked(node):
        there = cluster.with_(nodes=cluster.nodes.set("n1", node), machine_version=2)
        return Course(Task(Kind.PING, "n1"), 0, there, env, [].append).go_on().msg_type

    assert asked(node) == MessageType.REQUEST_NODE_REGISTRATION_STATUS
    assert asked(node.with_(found=declared("gpu:2"))) == MessageType.REQUEST_PING


def test_a_node_that_only_a_slurmctld_has_heard_is_asked_to_register_at_the_first_ping():
    """It may run a job that the import has not seen, or lack one."""
    cluster, _ = a_job_of_two_nodes()
    node = cluster.nodes["n1"].with_(state=NodeState.IDLE, facts=NodeFacts(protocol_version=NEWEST, daemon_start_s=50))
    cluster = cluster.with_(nodes=cluster.nodes.set("n1", node), imported_s=100)

    def asked(**registered_s):
        published = SimpleNamespace(registered_s=registered_s)
        env = SimpleNamespace(clock=time, config=Config(), node_uids={}, published=published)
        return Course(Task(Kind.PING, "n1"), 0, cluster, env, [].append).go_on().msg_type

    assert (asked(), asked(n1=101)) == (MessageType.REQUEST_NODE_REGISTRATION_STATUS, MessageType.REQUEST_PING)


def test_an_invalid_node_is_asked_to_register_by_a_new_controller_and_under_a_new_configuration():
    """The file may have been corrected, and only the controller restarted."""
    cluster, _ = a_job_of_two_nodes()
    node = cluster.nodes["n1"].with_(state=NodeState.IDLE, flags=NodeFlag.DRAIN | NodeFlag.INVALID_REG)
    node = node.with_(facts=NodeFacts(protocol_version=NEWEST))
    cluster = cluster.with_(nodes=cluster.nodes.set("n1", node), fingerprint="new")

    def is_asked(**registered_under):
        published = SimpleNamespace(registered_under=registered_under)
        env = SimpleNamespace(clock=time, config=Config(), node_uids={}, published=published)
        return Course(Task(Kind.PING, "n1"), 0, cluster, env, [].append).go_on().msg_type != MessageType.REQUEST_PING

    assert (is_asked(), is_asked(n1="old"), is_asked(n1="new")) == (True, True, False)
