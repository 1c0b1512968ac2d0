"""Compare the actor messages of a busy controller with the documented communication matrix."""

from collections.abc import Iterator
from typing import NamedTuple

import pytest

from flurm.app.application import Application
from flurm.config import load
from protocol.constants import JobState
from tests.support.faults import communication_matrix
from tests.support.faults.daemons import BASE_STATE_MASK, Daemons
from tests.thorough import thorough_only

pytestmark = thorough_only


class Message(NamedTuple):
    sender: str
    receiver: str
    kind: str
    type: str


class RecordingCluster(Daemons):
    """An in-process controller that records all actor messages after startup."""

    def start(self) -> None:
        config = load(self.config)
        self.application = Application(config, self.config)
        self.application.start()
        self.node_name = config.slurmd.node_name
        self.messages: set[Message] = set()
        system = self.application.system
        assert system is not None
        system.tap = lambda sender, receiver, kind, type_: self.messages.add(
            Message(sender, receiver, kind, type_.__name__)
        )

    def close(self) -> None:
        self.application.stop()
        super().close()


@pytest.fixture(scope="module")
def messages() -> Iterator[set[Message]]:
    with RecordingCluster(heartbeat_interval=500) as cluster:
        cluster.wait_for_node()
        run_workload(cluster)
        yield set(cluster.messages)


def run_workload(cluster: RecordingCluster) -> None:
    """Run jobs and administrative commands that exercise every interaction between components."""
    client = cluster.client
    short = {client.submit(f"exit {code}") for code in range(5)}
    long, held = client.submit("sleep 100"), client.submit("true", priority=0)
    cluster.wait_for_jobs(short)
    cluster.wait_until("the long job runs", lambda: client.jobs()[long].job_state & BASE_STATE_MASK == JobState.RUNNING)
    commands = (
        ("scontrol", "requeue", str(long)),
        ("scontrol", "update", f"jobid={held}", "timelimit=5"),
        ("scontrol", "release", str(held)),
        ("scontrol", "update", "partitionname=debug", "state=drain"),
        ("scontrol", "update", "partitionname=debug", "state=up"),
        ("scontrol", "update", f"nodename={cluster.node_name}", "state=drain", "reason=test"),
        ("scontrol", "update", f"nodename={cluster.node_name}", "state=resume"),
        ("scontrol", "reconfigure"),
        ("squeue",),
        ("sinfo",),
        ("scancel", str(long)),
    )
    for args in commands:
        result = cluster.run(*args)
        assert result.returncode == 0, (args, result.stderr)
    cluster.wait_for_jobs({long, held})
    cluster.fetch_json("/health")


def test_all_messages_are_allowed_by_matrix(messages):
    violations = {
        message
        for message in messages
        if not communication_matrix.is_allowed(message.sender, message.receiver, message.kind)
    }
    assert violations == set()


def test_workload_covers_expected_component_pairs(messages):
    """These pairs must communicate for jobs and administrative commands to run."""
    pairs = {
        (communication_matrix.component_of(message.sender), communication_matrix.component_of(message.receiver))
        for message in messages
    }
    assert pairs >= {
        (communication_matrix.PROTOCOL, communication_matrix.JOBS),
        (communication_matrix.PROTOCOL, "flurm_partition_manager"),
        (communication_matrix.JOBS, communication_matrix.NODES),
        (communication_matrix.JOBS, communication_matrix.STATE),
        (communication_matrix.NODES, communication_matrix.STATE),
        (communication_matrix.SCHEDULER, communication_matrix.STATE),
        (communication_matrix.SCHEDULER, "flurm_queue_manager"),
        (communication_matrix.STATE, communication_matrix.JOBS),
        (communication_matrix.STATE, communication_matrix.NODES),
        (communication_matrix.STATE, communication_matrix.SCHEDULER),
    }


def test_managers_make_no_blocking_calls(messages):
    """Only the scheduler engine makes calls, for the queue order and for a plan."""
    calls = {(message.sender, message.receiver) for message in messages if message.kind == "call"}
    managers = {
        name for name, component in communication_matrix.COMPONENT.items() if component != communication_matrix.PROTOCOL
    }
    assert {sender for sender, _ in calls} & managers <= {"flurm_scheduler_engine"}
