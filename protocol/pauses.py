"""FLURM's requests to pause and continue jobs, and to drain nodes (`flurm.core.jobs.pauses`)."""

from typing import Annotated

import msgspec

from protocol.request import Request

SERVICE_REBOOT = "flurm-service-reboot"
"""The power action with which a node reboots through systemd, if there is no RebootProgram."""
_List = Annotated[str, msgspec.Meta(min_length=1, max_length=16 << 10)]


class Pause(msgspec.Struct, Request[None]):
    """A request to let a job save, and then to free its resources and hold it. `job` may be an array or tasks."""

    job: _List


class Continue(msgspec.Struct, Request[None]):
    """A request to let a paused job run again."""

    job: _List


class Drain(msgspec.Struct, Request[None]):
    """A request to stop new jobs on the nodes of a host list."""

    nodes: _List
    reason: Annotated[str, msgspec.Meta(min_length=1, max_length=1024)] = "drained"
    moves: bool = False
    """Whether the jobs that may be restarted save, and continue elsewhere."""
    reboots: bool = False
    """Whether each node reboots once its jobs have ended and their files are copied, and returns to service."""
    is_forced: bool = False
    """Whether the reboot may make the cluster or files unavailable."""


class StartsAtBoot(msgspec.Struct, Request[bool]):
    """The leader's question to a node whether a service starts its daemon at boot."""
