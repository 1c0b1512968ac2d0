"""The controller's environment: `self.system.env` in every actor, and `system.env` in the console.

Actors derive from `GenServer[ControllerEnvironment]`, so that mypy checks their use of it.
`flurm.controller.build_environment` builds it for both the real controller and the simulator.
"""

from collections.abc import Callable
from functools import cached_property
from typing import Any

from flurm import __version__
from flurm.controller.accounting.jobcomp import JobCompWriter
from flurm.controller.agent.pool import AgentPool
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.checkpoints import CheckpointWriter
from flurm.controller.ha.blob_sync import BlobSync
from flurm.controller.ha.replica_verifier import ReplicaVerifier
from flurm.controller.ha.scrubber import Scrubber
from flurm.controller.join.server import JoinServer
from flurm.controller.launch_health import LaunchHealth
from flurm.controller.mailbox_depth import OverloadCounter
from flurm.controller.notifications.delivery import Notifier
from flurm.controller.read_replica.history import DeferredHistory
from flurm.controller.rpc.acceptor import Acceptor
from flurm.controller.rpc.dispatch import RpcService
from flurm.controller.scripts.primary import PrimaryPrograms
from flurm.controller.scripts.runner import ProgramRunner, ScriptdClient
from flurm.controller.tracing.export import SpanExporter
from flurm.controller.webhooks.delivery import Webhooks
from flurm.core import versions
from flurm.net.fanout import EventLoop
from flurm.net.server.munge_service import MungeService
from flurm.otp.runtime.system import SystemCore
from flurm.otp.upgrade import Upgrader
from flurm.upgrade.manager import ReleaseManager
from flurm.watchdog.monitor import Watchdog


class ControllerEnvironment(BaseEnvironment):
    """The dependencies of the controller's actors: the base environment plus the services built on it."""

    overloads: OverloadCounter
    """Counts of mailbox overloads and process restarts."""
    listener: Acceptor
    """The listener for client connections."""
    munge: MungeService | None = None
    """The MUNGE socket, if FLURM serves it."""
    join_server: JoinServer | None = None
    """The server at which nodes exchange a join token for the cluster key, if enabled."""
    blob_exchange: BlobSync | None = None
    """Fetches job scripts from the other controllers."""
    verifier: ReplicaVerifier | None = None
    """Compares the state with that of the other controllers; None without peers and in a simulation."""
    checkpoints: CheckpointWriter | None = None
    """Writes automatic backups of the state. None if they are not used."""
    export: SpanExporter | None = None
    """Sends trace spans to a collector. None if no collector is configured."""
    notifier: Notifier | None = None
    """Sends the notifications of jobs with --notify. None in a simulation."""
    scheduler_plugins: dict[str, str]
    """The site's scheduler plugins, as name -> "module:Class"."""
    upgrader: Upgrader | None = None
    """Performs hot code upgrades."""
    watchdog: Watchdog | None = None
    """Detects stuck actors. None in a simulation."""
    releases: ReleaseManager | None = None
    """Changes the release by a hot upgrade or a restart in place. None in a simulation."""
    machine_versions: Callable[[], tuple[int, int]] = staticmethod(versions.supported_range)
    """Returns the oldest and newest state machine versions that this controller supports."""
    offered_machine_versions: Callable[[], tuple[int, int]] | None = None
    """Returns the versions that the leader may activate, if these can be fewer than the supported ones."""
    agents: Callable[[BaseEnvironment, EventLoop], AgentPool] = AgentPool
    """Creates the agent pool that executes the node agent's tasks."""
    script_runner_factory: Callable[..., ScriptdClient] = ScriptdClient
    """Starts the process that runs the controller's hook programs."""
    programs: ProgramRunner | None = None
    """The running hook programs, which a restarted hook runner stops."""
    primary_programs: PrimaryPrograms | None = None
    """Runs SlurmctldPrimaryOnProg and SlurmctldPrimaryOffProg. None in a simulation."""
    seed: int | None = None
    """The seed for Raft election delays, or None for a nondeterministic one."""
    log_level_set: bool = False
    """Whether the configured log level has been overridden at run time."""
    console: Any = None
    """The console sessions (`flurm.web.console`), which outlive the HTTP servers."""

    @property
    def release(self) -> str:
        """The running FLURM version. After a hot upgrade, this is the version in the release manifest."""
        return self.upgrader.current.version if self.upgrader else __version__

    @cached_property
    def completions(self) -> JobCompWriter:
        """The service that reports finished jobs to the destination selected by JobCompType."""
        return JobCompWriter(lambda: self.config, self.failures)

    @cached_property
    def deferred_history(self) -> DeferredHistory:
        """The applied entries whose accounting events the read replica has yet to derive."""
        return DeferredHistory(self)

    @cached_property
    def launches(self) -> LaunchHealth:
        """The recent failures of batch job launches."""
        return LaunchHealth()

    @cached_property
    def scrubber(self) -> Scrubber:
        """The service that finds and repairs corrupt files."""
        return Scrubber(self, self.blob_exchange)

    @cached_property
    def service(self) -> RpcService:
        """The request service that all connection handlers share."""
        return RpcService(self, is_draining=lambda: self.listener.is_draining)

    @cached_property
    def webhooks(self) -> Webhooks:
        """The service that sends job and node events to the configured webhooks."""
        return Webhooks(self)


type ControllerSystem = SystemCore[ControllerEnvironment]
"""The actor system of a controller."""
