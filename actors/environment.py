"""The environment of the controller's processes: `self.system.env` in every actor, `system.env` on the console.

A process says `GenServer[ControllerEnvironment]`, and mypy knows what it can ask for. `flurm.environment` makes it,
for the controller and for the simulator.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import Any, TypeAlias

from actors.accounting.completions import Completions
from actors.backlog import Overloads
from actors.checkpoints import Checkpoints
from actors.net.agents import Agents
from actors.net.blob_exchange import BlobExchange
from actors.net.joining.door import JoinDoor
from actors.net.munge_service import MungeService
from actors.net.reception import Reception
from actors.net.serving import Service
from actors.programs.primary import PrimaryPrograms
from actors.programs.runner import Keeper, Programs
from actors.replicas.verifier import ReplicaVerifier
from actors.surroundings import Surroundings
from actors.tracing.export import Export
from flurm import __version__
from flurm.core import machine
from flurm.otp.runtime.system import SystemCore
from flurm.otp.upgrade import Upgrader

__all__ = ["ControllerEnvironment", "ControllerSystem"]


class ControllerEnvironment(Surroundings):
    """What is given, and the services that are made of it."""

    overloads: Overloads
    """How often mailboxes were too long."""
    listener: Reception
    """Where clients connect."""
    munge: MungeService | None = None
    """The MUNGE socket, where FLURM serves it."""
    join_door: JoinDoor | None = None
    """Where nodes get the key with a token, if they can."""
    blob_exchange: BlobExchange | None = None
    """Gets scripts from the other controllers."""
    verifier: ReplicaVerifier | None = None
    """Compares the state with that of the other controllers; None without peers and in a simulation."""
    checkpoints: Checkpoints | None = None
    """Keeps a backup of the newest state; None where nobody wants one."""
    export: Export | None = None
    """Sends spans to a collector; None where there is none."""
    scheduler_plugins: dict[str, str]
    """The site's own: name -> "module:Class"."""
    upgrader: Upgrader | None = None
    """Replaces the code that runs."""
    machine_versions: Callable[[], tuple[int, int]] = staticmethod(machine.supported)
    """Oldest and newest version of the state machine that this controller can do."""
    agents: Callable[[Surroundings], Agents] = Agents
    """Makes what carries the node manager's tasks out."""
    keeper: Callable[..., Keeper] = Keeper
    """Starts what runs the programs around jobs."""
    programs: Programs | None = None
    """Those programs; they outlive a change of the job manager's code, and its successor ends them."""
    primary_programs: PrimaryPrograms | None = None
    """Tells this host whether its controller leads; None in a simulation."""
    seed: int | None = None
    """What elections draw their delays from; None: chance."""
    log_level_set: bool = False
    """Somebody has set another log level than the configuration's."""
    console: Any = None
    """The console's sessions (flurm.web.console): they outlive the HTTP servers."""

    @property
    def release(self) -> str:
        """The version that runs; after an upgrade, as the manifest calls it."""
        return self.upgrader.current.version if self.upgrader else __version__

    @cached_property
    def completions(self) -> Completions:
        """Tells whom JobCompType names of jobs that have ended."""
        return Completions(lambda: self.config, self.failures)

    @cached_property
    def service(self) -> Service:
        """Answers requests; one for all connection handlers."""
        return Service(self)


ControllerSystem: TypeAlias = SystemCore[ControllerEnvironment]
"""The running system of a controller."""
