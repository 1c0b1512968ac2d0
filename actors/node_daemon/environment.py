"""The environment of the node daemon's processes: `self.system.env` in each of them."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import TypeAlias

from actors.net.listener import Listener
from actors.node_daemon.controllers import Controllers
from actors.node_daemon.displays import Displays
from actors.node_daemon.lingering import Lingering
from actors.node_daemon.settings import Settings
from actors.node_daemon.tree import Tree
from actors.node_daemon.upkeep import Upkeep
from flurm.otp import Environment, SystemPort
from protocol.auth import Authority
from protocol.messages import ConfigResponse

__all__ = ["NodeEnvironment", "NodeSystem"]


class NodeEnvironment(Environment):
    """What a node daemon works with."""

    settings: Settings
    """The configuration in force."""
    authority: Authority
    """Who sent a frame, and the keys that launches are signed with."""
    listener: Listener
    """Where controllers and users connect."""
    lingering: Lingering
    """Exchanges that take no handler."""
    launching: Lingering
    """Those of them in which srun has tasks started."""
    ordering: Lingering
    """Orders to begin and end jobs that wait for the spool or the user database, where these are slow."""
    for_orders: threading.Semaphore
    """Held by a handler that waits for such an order itself: the others are left for pings."""
    controllers: Controllers
    tree: Tree
    displays: Displays
    upkeep: Upkeep
    """The site's health check, and what reboots the node."""
    started_s: int
    shutdown: Callable[[], None]
    """Ends the daemon."""
    reconfigure: Callable[[ConfigResponse | None], None]
    """Reads the configuration again; with the files that a controller has sent, if any."""


NodeSystem: TypeAlias = SystemPort[NodeEnvironment]
"""A node daemon's system, as its processes see it."""
