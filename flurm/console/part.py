"""What the console's objects for the cluster, its scheduler, nodes and jobs have in common."""

from __future__ import annotations

import inspect
from typing import Any

from actors.environment import ControllerSystem
from actors.net import proposals
from flurm.console.refused import Refused
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.records.cluster import Cluster

__all__ = ["Part"]


class Part:
    """A part of the controller, by way of its running system."""

    def __init__(self, system: ControllerSystem) -> None:
        self._system = system

    def __repr__(self) -> str:
        calls = [name for name, _ in inspect.getmembers(self, callable) if not name.startswith("_")]
        return f"<{type(self).__name__}: {', '.join(calls)}>"

    @property
    def _cluster(self) -> Cluster:
        return self._system.env.published.cluster

    def _carry_out(self, command: c.AnyCommand) -> Any:
        published, own = self._system.env.published, self._system.env.config.member_name
        if not published.has_vote(own):
            raise Refused(f"{own} is not a member of the cluster: run the command on a controller that is a member")
        try:
            reply = proposals.propose(self._system, command, lambda: published.is_alone)
        except proposals.Unconfirmed as error:
            raise Refused(str(error)) from None
        if isinstance(reply, Rejected):
            raise Refused(reply.text or reply.code.value)
        return reply

    def _now_s(self) -> int:
        return int(self._system.now_s())
