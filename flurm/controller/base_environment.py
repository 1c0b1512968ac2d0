"""The dependencies of the controller's services. `flurm.controller.environment` adds the services themselves.

Request handling and node agents need only these: storage, authentication, the configuration, the peers and a clock.
"""

import time
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any, Protocol

from flurm.accounting.backend import AccountingBackend
from flurm.accounting.outbox import Outbox
from flurm.bridge.admin_requests import AdminRequest
from flurm.bridge.configure import LoadedConfig
from flurm.bridge.gpus.samples import GpuSampleTable
from flurm.bridge.info.stats import Counters
from flurm.bridge.sackds import SackdTable
from flurm.config import Config, ConfigFiles
from flurm.controller.failure_tracker import FailureTracker
from flurm.controller.peers import Peers
from flurm.controller.published import Published
from flurm.controller.read_replica.client import ReplicaClient
from flurm.controller.rpc.forwarding import Forwarder
from flurm.core.effects import Reply
from flurm.core.records.cluster import ConfigRevision
from flurm.net import rpc
from flurm.otp import Environment
from flurm.storage.layout import Store
from protocol.auth import Authenticator


class Clock(Protocol):
    """The subset of the `time` module that the controller uses."""

    def time(self) -> float:
        """Return the seconds since the Unix epoch."""

    def monotonic(self) -> float:
        """Return the monotonic time in seconds."""

    def sleep(self, seconds: float, /) -> None:
        """Block for the given number of seconds."""


class RequestIdSource(Protocol):
    """A generator of unique IDs for client requests that may be forwarded between controllers."""

    def next(self) -> str:
        """Return an ID that is unique among all requests of the cluster."""


class ApplicationControl(Protocol):
    """The interface through which actors reconfigure or stop the controller application."""

    pid: int

    def handle_admin_request(self, request: AdminRequest) -> Reply:
        """Execute an administrative request to the controller itself, such as a shutdown."""

    def reconfigure(self) -> Reply:
        """Reload the configuration on this controller and on its peers."""

    def reload_as_follower(self) -> None:
        """Reload the local configuration files after another controller has reconfigured the cluster."""

    def change_config(self, revision: ConfigRevision, *, dry_run: bool, force: bool) -> dict[str, Any]:
        """Validate and commit a revision of the managed configuration. Raises ConfigError."""

    def request_stop(self, reason: str) -> None:
        """Request a normal shutdown of the controller."""

    def fail(self, reason: str) -> None:
        """Request a shutdown with an error status after a fatal problem."""


class BaseEnvironment(Environment):
    """The configuration, storage, authentication, peers and clock that controller services share.

    Optional fields are None if a single or simulated controller does not have them.
    """

    config: Config
    """The active configuration."""
    reading: LoadedConfig | None = None
    """The files from which the configuration was loaded, and their contents."""
    store: Store
    authority: Authenticator
    """Authenticates incoming frames.

    Its `signer` signs outgoing ones, and its `launch_signer` signs launch credentials.
    """
    published: Published
    """The values that the actors publish."""
    control: ApplicationControl
    counters: Counters
    """The statistics that sdiag shows."""
    gpu_samples: GpuSampleTable
    """The latest GPU samples of the nodes, which only the leader receives."""
    sackds: SackdTable
    """The sackd daemons that have requested the configuration files."""
    started_s: int
    started_monotonic_s: float = 0.0
    clock: Clock = time
    peers: Peers | None = None
    """The connections to the other controllers."""
    forwarder: Forwarder | None = None
    """Forwards requests to the active leader. None on a single controller."""
    request_ids: RequestIdSource | None = None
    """Generates IDs for requests that may be forwarded."""
    call_node: Callable[..., rpc.RpcResponse] = staticmethod(rpc.call)
    """Sends an RPC to a node daemon."""
    accounts: AccountingBackend | None = None
    """The accounting backend, which stores events or sends them to an accounting daemon."""
    node_uids: dict[str, int]
    """The UID that each node's daemon was found to run as."""
    read_replica: ReplicaClient
    """Runs reads in the read replica, while there is one."""

    @cached_property
    def failures(self) -> FailureTracker:
        """The tracker of internal tasks that fail repeatedly or stall."""
        return FailureTracker(self.clock.monotonic)

    @property
    def outboxes(self) -> Sequence[Outbox]:
        """The queues of accounting records, which must be on disk before a snapshot replaces their log entries."""
        return self.accounts.outboxes if self.accounts else ()

    @property
    def uptime_s(self) -> float:
        """The seconds since the controller started, unaffected by changes to the wall clock."""
        return self.clock.monotonic() - self.started_monotonic_s

    @property
    def config_files(self) -> ConfigFiles | None:
        """The configuration files to serve to configless nodes and clients, if available."""
        return self.reading.files if self.reading is not None else None
