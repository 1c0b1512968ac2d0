"""What several checks want to know: the configuration, what this host is in it, and who answers. Each is asked once."""

from __future__ import annotations

import contextlib
import os
import time
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

import click

from flurm.cli.common import ask
from flurm.client.connection import Controller, configured
from flurm.client.errors import NotSetUp, Refused
from flurm.config import Config, slurm_key_path
from flurm.config.addresses import is_loopback
from flurm.config.nearby import load_nearest, load_this_hosts, names_its_cluster, with_system_defaults
from flurm.config.records import bracketed
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import LicenseInfoRequest, LicenseInfoResponse, StatsRequest

PATIENCE_S = 5.0
_GET = 1


class Answer(NamedTuple):
    """What came of asking a controller: why it did not serve, or how far its clock is ahead of this host's."""

    where: str
    refusal: Refused | None = None
    ahead_s: float = 0.0


class Place:
    """`config` is what this host's daemons go by, `meant` what `flurm squeue` does. Raises ConfigError."""

    def __init__(self, config_path: Path | None) -> None:
        self.config: Config = load_this_hosts(config_path)
        self.meant: Config = with_system_defaults(self.config) if names_its_cluster(self.config) else load_nearest()

    @property
    def is_node_alone(self) -> bool:
        """Whether the configuration is that of a node, whose controllers are elsewhere."""
        config = self.config
        if not config.controllers:
            return bool(config.slurmd.controllers)
        is_a_node = config.node(config.slurmd.node_name) is not None and not config.embedded_node
        return is_a_node and config.own_address is None

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """Of the controllers."""
        listed = (self.is_node_alone and self.config.slurmd.controllers) or self.meant.all_controllers
        return [(each.host, each.port) for each in listed]

    @property
    def other_hosts(self) -> list[str]:
        """Controllers and nodes that are not reached over the loopback; not the one controller that runs here."""
        controllers = [host for host, _ in self.addresses] if self.is_node_alone or len(self.addresses) > 1 else []
        hosts = [*controllers, *(node.address or node.name for node in self.meant.nodes)]
        return [each for each in dict.fromkeys(hosts) if each != "localhost" and not is_loopback(each)]

    @cached_property
    def status(self) -> dict[str, Any] | None:
        """That of the controller of `config`; None where none runs that this user may ask."""
        with contextlib.suppress(click.ClickException):
            return ask(self.config, "/api/status", timeout_s=PATIENCE_S)
        return None

    @cached_property
    def controller(self) -> Controller | None:
        """None where this user has no credential, as before the first start."""
        try:
            found = configured(self.meant) if self.meant.auth_type != "slurm" or self._has_slurm_key() else None
        except NotSetUp:
            return None
        return found and Controller(self.addresses, found.signer, PATIENCE_S, config=self.meant)

    def _has_slurm_key(self) -> bool:
        """Who wants to sign without one has one made."""
        return os.access(slurm_key_path(self.meant), os.R_OK)

    @cached_property
    def answers(self) -> list[Answer]:
        """Of each controller; none where there is no credential to ask with."""
        return [_asked(self.controller, each) for each in self.addresses] if self.controller else []

    @property
    def is_served(self) -> bool:
        """Whether a controller answers this user's commands."""
        return any(each.refusal is None for each in self.answers)


def _asked(controller: Controller, address: tuple[str, int]) -> Answer:
    """For the counters, which only a leader gives; then for the licenses, which each gives with its own time."""
    where = f"{bracketed(address[0])}:{address[1]}"
    try:
        controller.ask(MessageType.REQUEST_STATS_INFO, StatsRequest(command_id=_GET), address=address)
        before_s = time.time()
        said = controller.ask(MessageType.REQUEST_LICENSE_INFO, LicenseInfoRequest(), address=address)
    except Refused as refusal:
        return Answer(where, refusal)
    except NotSetUp:  # a socket for credentials that nobody serves any more
        return Answer(where, Refused(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR))
    if not isinstance(said, LicenseInfoResponse) or not said.last_update:
        return Answer(where)
    nearest_s = min(max(said.last_update, before_s), time.time())  # it has looked at its clock some time in between
    return Answer(where, None, said.last_update - nearest_s)
