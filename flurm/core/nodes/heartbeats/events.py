"""The inputs of the liveness state machine. Each event concerns one node."""

import msgspec

from flurm.core.commands import RegisterNode, UpdateNode

JobRun = tuple[int, int]
"""One run of a job, as (job ID, restart count)."""


class HeartbeatDue(msgspec.Struct, frozen=True):
    """A heartbeat interval has passed. With `register`, this heartbeat asks every node to register."""

    register: bool = False


class RpcAnswered(msgspec.Struct, frozen=True):
    """The node answered an RPC of any kind. A more specific event follows for a ping or a launch."""


class RpcUnanswered(msgspec.Struct, frozen=True):
    """The node did not answer an RPC other than a ping. The RPC will be retried."""

    error: str


class PingAnswered(msgspec.Struct, frozen=True):
    """The node answered a ping or a registration request."""


class PingMissed(msgspec.Struct, frozen=True):
    """The node did not answer a ping or a registration request."""

    error: str
    is_host_up: bool = False
    """Whether the host accepted or actively refused the connection."""
    has_peers: bool = False
    """Whether there are other controllers that could lead instead of this one."""
    can_propose: bool = True
    """False while consensus has a backlog."""


class SilenceConfirmed(msgspec.Struct, frozen=True):
    """The other controllers have probed the silent nodes, and this one remains the leader."""


class LaunchSettled(msgspec.Struct, frozen=True):
    """A job launch was answered, or no longer needs an answer."""

    run: JobRun


class LaunchUnanswered(msgspec.Struct, frozen=True):
    """A job launch got no answer."""

    run: JobRun
    error: str
    is_too_large: bool = False
    """Whether the daemon stopped waiting before it had received the whole request."""


class LaunchFailed(msgspec.Struct, frozen=True):
    """A job launch ended with an error, or the daemon is stuck on it."""


class RegistrationReceived(msgspec.Struct, frozen=True):
    """A daemon registers under the node's name. The registration is accepted unless `DeferRegistration` results."""

    command: RegisterNode


class RegistrationAccepted(msgspec.Struct, frozen=True):
    """A node's registration is about to be proposed to the Raft log.

    `held` is an earlier one, deferred because it may be from another daemon, whose sender still waits for a reply.
    """

    command: RegisterNode
    held: RegisterNode | None = None


class RegistrationProposed(msgspec.Struct, frozen=True):
    """A registration has been proposed, so commands that are proposed now take effect after it."""

    command: RegisterNode


class ResumeRequested(msgspec.Struct, frozen=True):
    """A user asks to return the node to service with `scontrol update`."""

    command: UpdateNode


Event = (
    HeartbeatDue
    | RpcAnswered
    | RpcUnanswered
    | PingAnswered
    | PingMissed
    | SilenceConfirmed
    | LaunchSettled
    | LaunchUnanswered
    | LaunchFailed
    | RegistrationReceived
    | RegistrationAccepted
    | RegistrationProposed
    | ResumeRequested
)
