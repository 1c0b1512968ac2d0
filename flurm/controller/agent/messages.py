"""Messages between the node manager and the actors under `flurm_node_sup`."""

from collections.abc import Callable, Sequence

import msgspec

from flurm.controller.agent.tasks import AgentTask, TaskResult


class StartTasks(msgspec.Struct, frozen=True):
    """A cast that asks the agent to send requests, except those that are obsolete or already in flight."""

    tasks: Sequence[AgentTask]
    forwardable: Sequence[AgentTask] = ()
    """The pings that may go through the forwarding tree."""


class PingOnce(msgspec.Struct, frozen=True):
    """A cast that asks the agent to ping nodes once, on any controller. Only `on_done` gets each result."""

    nodes: Sequence[str]
    on_done: Callable[[TaskResult], None]


class TaskResults(msgspec.Struct, frozen=True):
    """A cast from the agent to the node manager with the results that have arrived since the last one."""

    results: Sequence[TaskResult]


class CheckJobs(msgspec.Struct, frozen=True):
    """A cast from the node manager to the job reconciler with the active jobs of one heartbeat slice."""

    job_ids: Sequence[int]
