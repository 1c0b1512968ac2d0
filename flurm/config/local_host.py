"""Determines this host's role in its cluster, so that commands can give advice that fits it.

`flurm init` and `flurm join` record the role, and `flurmd --token` leaves a file. Otherwise the role follows from the
controllers and nodes that the configuration lists, and from the files of the daemons that have run here.
"""

import errno
import os
import socket
from enum import Enum, StrEnum, auto
from pathlib import Path
from typing import NamedTuple

import msgspec

from flurm.config.directories import is_spare
from flurm.config.discovery import CLIENT_CONF, identifies_cluster, is_started
from flurm.config.errors import ConfigError
from flurm.config.hostnames import find_local_nodes
from flurm.config.load import SYSTEM_STATE_DIR, load
from flurm.config.machine import detect_machine
from flurm.config.munge_key import KEY_FILE_NAME
from flurm.config.records import Config
from flurm.config.roles import ConfigRole

TOKEN_NODE_FILE = "token-node.json"  # noqa: S105
"""The file in the state directory with the settings that `flurmd --token` took from its token and its options."""
NODE_LOCK_FILE = "flurmd.pid"


class HostRole(StrEnum):
    """A host's role in its cluster. A controller may also run jobs."""

    CONTROLLER = "controller"
    NODE = "node"
    LOGIN = "login"


class Setup(Enum):
    """Where a host's daemon gets its settings. Other commands cannot see those given as OPTIONS."""

    MANAGED = auto()
    FILES = auto()
    TOKEN = auto()
    OPTIONS = auto()


class LocalHost(NamedTuple):
    """This host's role, and the configuration from which it follows."""

    role: HostRole
    setup: Setup
    config: Config

    @property
    def node_name(self) -> str:
        """The name that this host has as a compute node."""
        name = self.config.slurmd.node_name
        is_final = self.setup is not Setup.FILES or self.config.node(name) is not None
        return name if is_final else next(iter(find_local_nodes(self.config.nodes, name)), name)

    def describe(self) -> str:
        """Return the role in words, such as "compute node n1"."""
        if self.role is HostRole.CONTROLLER:
            return "controller and compute node" if self.config.embedded_node else "controller"
        if self.config.host_role == "controller":
            return f"compute node {self.node_name}, and a controller when one is needed"
        return f"compute node {self.node_name}" if self.role is HostRole.NODE else "login host"


def identify_host(config: Config) -> LocalHost:
    """Return this host's role in the cluster that a client's or a daemon's `config` describes. Raises ConfigError."""
    if config.slurm_conf and _is_generated(path := Path(config.slurm_conf).resolve()):
        return _load_token_node(config, path.parent) or LocalHost(HostRole.CONTROLLER, Setup.FILES, config)
    if config.host_role:
        return LocalHost(
            HostRole.NODE if is_spare(config.state_dir) else HostRole(config.host_role), Setup.MANAGED, config
        )
    if not (config.controllers or config.slurmd.controllers or has_run_controller(config.state_dir)):
        if host := _load_token_node(config, Path(config.state_dir)):
            return host
        if not identifies_cluster(config) and (_has_run_only_flurmd(config) or _has_run_only_flurmd(_root_defaults())):
            return LocalHost(HostRole.NODE, Setup.OPTIONS, config)
    if _is_controller(config):
        return LocalHost(HostRole.CONTROLLER, Setup.FILES, config)
    is_declared = not config.embedded_node and find_local_nodes(config.nodes, config.slurmd.node_name)
    is_node = is_declared or config.slurmd.controllers or _node_lock_size(config) is not None
    return LocalHost(HostRole.NODE if is_node else HostRole.LOGIN, Setup.FILES, config)


def is_node_or_login_host(config: Config) -> bool:
    """Return whether the cluster's controllers are known to run on other hosts."""
    try:
        return identify_host(config).role is not HostRole.CONTROLLER
    except ConfigError:
        return False


def has_run_controller(state_dir: str | Path) -> bool:
    """Return whether a controller has used the state directory."""
    return os.access(f"{state_dir}/raft", os.F_OK) or is_started(str(state_dir))


def _is_generated(path: Path) -> bool:
    """Return whether a daemon on this host wrote the slurm.conf at `path` for its clients."""
    is_system_controller = str(path.parent) == SYSTEM_STATE_DIR and has_run_controller(path.parent)
    return path.name == CLIENT_CONF and (is_system_controller or os.access(path.with_name(TOKEN_NODE_FILE), os.F_OK))


def _is_controller(config: Config) -> bool:
    if not config.controllers and config.slurmd.controllers:
        return False
    if config.slurm_conf is not None or len(config.controllers) > 1:
        return config.local_controller is not None
    if has_run_controller(config.state_dir):
        return True
    if config.local_controller is None and not config.embedded_node:
        return False
    return not _is_other_host(config.all_controllers[0].host)  # All hosts may have a copy of one flurm.toml.


def _is_other_host(host: str) -> bool:
    """Return whether `host` resolves, but to no address of this host."""
    try:
        addresses = socket.getaddrinfo(host, 0, type=socket.SOCK_DGRAM)
    except OSError, UnicodeError:
        return False
    for family, kind, _, _, address in addresses:
        try:
            with socket.socket(family, kind) as probe:
                probe.bind(address)
        except OSError as error:
            if error.errno in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                continue
        return False
    return True


def _load_token_node(config: Config, state_dir: Path) -> LocalHost | None:
    path = state_dir / TOKEN_NODE_FILE
    if has_run_controller(state_dir) or not os.access(path, os.R_OK):
        return None
    try:
        overrides = msgspec.json.decode(path.read_bytes(), type=dict[str, object])
    except (OSError, msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ConfigError(f"cannot read the file ({error}); restart flurmd to rewrite it", file=str(path)) from error
    return LocalHost(HostRole.NODE, Setup.TOKEN, load(config.source, overrides=overrides, role=ConfigRole.COMMAND))


def _root_defaults() -> Config:
    root = msgspec.structs.replace(detect_machine(), user="root", is_root=True)
    return load(None, machine=root, role=ConfigRole.COMMAND)


def _has_run_only_flurmd(config: Config) -> bool:
    """Return whether a flurmd without a local controller is running, or has stopped and left its key."""
    if has_run_controller(config.state_dir) or (size := _node_lock_size(config)) is None:
        return False
    return size > 0 or os.access(Path(config.state_dir, KEY_FILE_NAME), os.F_OK)


def _node_lock_size(config: Config) -> int | None:
    """Return the size of flurmd's lock file, which only its owner may read, or None if flurmd has never run."""
    spool_dir = config.node_spool_dir(config.slurmd.node_name, socket.gethostname().partition(".")[0])
    try:
        return Path(spool_dir, NODE_LOCK_FILE).stat().st_size
    except OSError:
        return None
