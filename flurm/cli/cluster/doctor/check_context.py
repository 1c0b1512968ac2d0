"""Information shared by the doctor checks: the configuration, this host's role and cached controller replies."""

import contextlib
import os
import time
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property, partial
from pathlib import Path
from typing import Any, NamedTuple

import click

from flurm.cli.common import control_request
from flurm.client.connection import ControllerClient, client_from_config, find_cluster
from flurm.client.errors import NotConfiguredError, RpcError
from flurm.config import Config, ConfigError, find_config_file, slurm_key_path
from flurm.config.addresses import is_loopback
from flurm.config.discovery import discover_config, identifies_cluster, load_host_config, with_system_defaults
from flurm.config.local_host import HostRole, Setup, has_run_controller, identify_host
from flurm.config.records import bracket_ipv6
from protocol.constants import MessageType
from protocol.messages import LicenseInfoRequest, LicenseInfoResponse, StatsRequest

TIMEOUT_S = 5.0
_STAT_COMMAND_GET = 1


class PingResult(NamedTuple):
    """The result of querying a controller: an error, or how far its clock is ahead of this host's."""

    address: str
    error: RpcError | None = None
    ahead_s: float = 0.0


class DoctorContext:
    """The configuration and cached controller replies that the doctor checks share.

    `config` is used by this host's daemons, and `client_config` by commands such as `flurm squeue`. Raises ConfigError.
    """

    def __init__(self, config_path: Path | None, timeout_s: float = TIMEOUT_S) -> None:
        """Load the configurations of this host's daemons and commands. Controllers get `timeout_s` to answer."""
        self._timeout_s = timeout_s
        try:
            self.config: Config = load_host_config(config_path)
        except ConfigError:
            if config_path or (path := find_config_file()) is None or os.access(path, os.R_OK):
                raise
            self.config = discover_config()  # The system's flurm.toml is private if it holds a secret.
        self.client_config: Config = (
            with_system_defaults(self.config) if identifies_cluster(self.config) else find_cluster()
        )
        uses_site = (
            self.config.slurm_conf is None
            and not self.config.slurmd.controllers
            and not has_run_controller(self.config.state_dir)
        )
        self.host = identify_host(self.client_config if uses_site else self.config)
        if self.host.setup is Setup.TOKEN:
            self.config = self.client_config = self.host.config

    @property
    def is_node_only(self) -> bool:
        """Whether this host is a compute node whose controllers run elsewhere."""
        return self.host.role is HostRole.NODE

    @property
    def is_controller(self) -> bool:
        """Whether this host runs a controller, or would after `flurm start`."""
        return self.host.role is HostRole.CONTROLLER

    @property
    def is_administrator(self) -> bool:
        """Whether this user could run the host's daemon, so that its files and ports can be checked."""
        if os.geteuid() == 0:
            return True
        if self.host.setup in (Setup.MANAGED, Setup.TOKEN):
            return os.access(self.config.state_dir, os.W_OK)
        return self.is_controller or bool(self.config.source and os.access(self.config.source, os.W_OK))

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """The (host, port) of each controller."""
        listed = (self.is_node_only and self.config.slurmd.controllers) or self.client_config.all_controllers
        return [(entry.host, entry.port) for entry in listed]

    @property
    def other_hosts(self) -> list[str]:
        """The non-loopback hosts of the controllers and nodes, except a single controller that runs here."""
        controllers = [host for host, _ in self.addresses] if not self.is_controller or len(self.addresses) > 1 else []
        hosts = [*controllers, *(node.address or node.name for node in self.client_config.nodes)]
        return [name for name in dict.fromkeys(hosts) if name != "localhost" and not is_loopback(name)]

    @cached_property
    def status(self) -> dict[str, Any] | None:
        """The local controller's status, or None if it is not running or this user may not query it."""
        with contextlib.suppress(click.ClickException):
            status: dict[str, Any] = control_request(self.config, "/api/status", timeout_s=TIMEOUT_S)
            return status
        return None

    @cached_property
    def controller(self) -> ControllerClient | None:
        """A client for the controllers, or None if this user has no credential, as before the first start."""
        if self.host.setup is Setup.OPTIONS:
            return None
        try:
            client = (
                client_from_config(self.client_config)
                if self.client_config.auth_type != "slurm" or self.client_config.slurm_conf or self._has_slurm_key()
                else None
            )
        except NotConfiguredError:
            return None
        return client and ControllerClient(self.addresses, client.signer, self._timeout_s, config=self.client_config)

    def _has_slurm_key(self) -> bool:
        """Return whether slurm.key is readable. Creating a signer without it would generate a key."""
        return os.access(slurm_key_path(self.client_config), os.R_OK)

    @cached_property
    def pings(self) -> list[PingResult]:
        """The result of querying each controller. Empty if this user has no credential."""
        if self.controller is None:
            return []
        try:
            with ThreadPoolExecutor(len(self.addresses)) as pool:
                return list(pool.map(partial(_ping_controller, self.controller), self.addresses))
        except NotConfiguredError:  # Nothing listens on the credential socket any more.
            return []

    @property
    def is_served(self) -> bool:
        """Whether any controller responds to this user's requests."""
        return any(ping.error is None for ping in self.pings)


def _ping_controller(controller: ControllerClient, address: tuple[str, int]) -> PingResult:
    """Test that a controller serves requests, and measure its clock offset.

    Statistics are served only by a leader. License information carries each controller's own time.
    """
    label = f"{bracket_ipv6(address[0])}:{address[1]}"
    try:
        controller.request(MessageType.REQUEST_STATS_INFO, StatsRequest(command_id=_STAT_COMMAND_GET), address=address)
        before_s = time.time()
        response = controller.request(MessageType.REQUEST_LICENSE_INFO, LicenseInfoRequest(), address=address)
    except RpcError as error:
        return PingResult(label, error)
    if not isinstance(response, LicenseInfoResponse) or not response.last_update:
        return PingResult(label)
    # The controller read its clock at some time during the request.
    nearest_s = min(max(response.last_update, before_s), time.time())
    return PingResult(label, None, response.last_update - nearest_s)
