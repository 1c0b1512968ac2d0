"""The base class of the console objects for the cluster, scheduler, nodes and jobs."""

import inspect
from typing import Any

from flurm.console.refused import CallRefusedError
from flurm.controller.environment import ControllerSystem
from flurm.controller.ha import proposals
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.records.cluster import Cluster


class ConsoleObject:
    """Base class for a group of console calls with access to the running controller."""

    def __init__(self, system: ControllerSystem) -> None:
        """Bind a group of admin console calls to the running controller."""
        self._system = system

    def __repr__(self) -> str:
        """List the object's public methods, for display in the admin console."""
        calls = [name for name, _ in inspect.getmembers(self, callable) if not name.startswith("_")]
        return f"<{type(self).__name__}: {', '.join(calls)}>"

    @property
    def _cluster(self) -> Cluster:
        """This controller's latest snapshot of the cluster state."""
        return self._system.env.published.cluster

    def _commit(self, command: c.AnyCommand) -> Any:
        """Propose a command through Raft and return its reply. Raises CallRefusedError on failure."""
        published, member = self._system.env.published, self._system.env.config.member_name
        if not published.has_vote(member):
            raise CallRefusedError(
                f"{member} is not a member of the cluster: run the command on a controller that is a member"
            )
        try:
            reply = proposals.propose(self._system, command, lambda: published.is_alone)
        except proposals.UnconfirmedCommandError as error:
            raise CallRefusedError(str(error)) from None
        if isinstance(reply, Rejected):
            raise CallRefusedError(reply.text or reply.code.value)
        return reply

    def _now_s(self) -> int:
        """Return the controller's current Unix time in whole seconds."""
        return int(self._system.now_s())
