"""The dependencies shared by flurmd's actors, available as `self.system.env`."""

import threading
from collections.abc import Callable

from flurm.net.server.listener import Listener
from flurm.node.daemon.controllers import ControllerClient
from flurm.node.daemon.curve_progress import ProgressStore
from flurm.node.daemon.health_and_reboot import NodeMaintenance
from flurm.node.daemon.settings import FlurmdSettings
from flurm.node.daemon.slow_requests import SlowRequestPool
from flurm.node.daemon.step_completion_tree import StepCompletionTree
from flurm.node.daemon.x11 import X11Displays
from flurm.otp import Environment, SystemPort
from protocol.auth import Authenticator
from protocol.messages import ConfigResponse


class NodeEnvironment(Environment):
    """The settings and services shared by all actors of one flurmd."""

    settings: FlurmdSettings
    """The current configuration."""
    authority: Authenticator
    """Authenticates requests and holds the keys that sign job credentials."""
    listener: Listener
    """Accepts connections from controllers and users."""
    slow_requests: SlowRequestPool
    """The pool for slow requests, which must not occupy a handler."""
    waiting_requests: SlowRequestPool
    """A separate pool for requests that wait for a job's output."""
    srun_launches: SlowRequestPool
    """A separate pool for srun's task launches."""
    job_requests: SlowRequestPool
    """The pool for job launches and terminations that are waiting for a slow spool or user database."""
    job_request_slots: threading.Semaphore
    """Held by a handler that serves such a request itself, so that one stays free for pings."""
    controllers: ControllerClient
    completion_tree: StepCompletionTree
    displays: X11Displays
    curve_progress: ProgressStore
    maintenance: NodeMaintenance
    """Runs HealthCheckProgram and RebootProgram."""
    started_s: int
    shutdown: Callable[[], None]
    """Requests that the daemon stop."""
    reconfigure: Callable[[ConfigResponse | None], None]
    """Reloads the configuration, using any files that a controller has sent."""
    add_job_nodes: Callable[[str], None] | None = None
    """On a managed host, makes the names in a job's alias list resolve."""


type NodeSystem = SystemPort[NodeEnvironment]
"""flurmd's actor system as seen by its actors."""
