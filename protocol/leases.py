"""FLURM extension with which a node renews the leases of its fenced runs.

`flurm.core.fencing` describes the protocol.
"""

from typing import Annotated

import msgspec

from protocol.request import Request

LeaseId = Annotated[str, msgspec.Meta(pattern=r"\A[0-9]{1,10}\.[0-9]{1,20}\.[0-9]{1,20}\Z")]
Seconds = Annotated[int, msgspec.Meta(ge=0, lt=1 << 31)]
Name = Annotated[str, msgspec.Meta(max_length=255)]


class LeaseGrant(msgspec.Struct, frozen=True):
    """The permission to execute a run for `duration_s`, counted from when the request was sent."""

    duration_s: Seconds
    is_ending: bool = False
    """Whether the run has ended. Its processes may handle SIGTERM, but none may start or resume."""


class LeaseReply(msgspec.Struct, frozen=True):
    """The leader's answer. A lease that the node knew when it sent the request is revoked unless it is listed."""

    grants: dict[LeaseId, LeaseGrant]


class LeaseRequest(msgspec.Struct, Request[LeaseReply], frozen=True):
    """A node's request for the leases of all fenced runs that it is allocated to."""

    node: Name
    holder: Name
    """The ID of the host's boot, which distinguishes two hosts with one node name."""
    frozen_s: dict[LeaseId, Seconds] = {}
    """For how long each run has been frozen on this node in total."""
    released: tuple[LeaseId, ...] = ()
    """The revoked leases of which no process is left."""
