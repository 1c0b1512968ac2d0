"""Doctor checks that depend on this host's role: its daemon, its node and its copy of the cluster configuration."""

import os
import socket
import time
from collections.abc import Iterator
from pathlib import Path

from flurm.app import host_changes
from flurm.bridge.cluster_config import MANAGED_HOST_FLAG, decode_update
from flurm.cli.cluster.doctor.check_context import TIMEOUT_S, DoctorContext
from flurm.cli.cluster.doctor.findings import Finding, failure, note, ok, warning
from flurm.cli.cluster.hosts import installation, token_node
from flurm.cli.cluster.hosts.service import UNIT_DIRECTORY, Service
from flurm.client.errors import NotConfiguredError, RpcError
from flurm.client.nodes import fetch_node
from flurm.config import ConfigError, builtin_munge_socket_path, create_signer
from flurm.config.discovery import controller_start_command
from flurm.config.local_host import HostRole, LocalHost, Setup
from flurm.config.managed.cache import read_cache
from flurm.node.daemon_startup import is_flurmd_running
from flurm.util.terminal_text import sanitize_text
from protocol.constants import NODE_STATE_BASE, MessageType, NodeState, NodeStateFlag
from protocol.errno import Errno
from protocol.messages import ConfigRequest, ConfigResponse


def check(context: DoctorContext) -> Iterator[Finding]:
    """Yield this host's role, and findings on whether it fulfils it."""
    host = context.host
    yield ok(host.describe())
    if host.setup is Setup.OPTIONS:
        yield failure(
            "only flurmd knows this node's controllers, so commands such as srun cannot find the cluster here",
            f"restart `flurmd --token` with this release, list the controllers in flurm.toml, or {token_node.ADVICE}",
        )
        return
    if host.setup is Setup.TOKEN:
        yield warning(token_node.LIMITATION, token_node.ADVICE)
    if host.setup is not Setup.FILES and context.status is None and not _is_daemon_running(host):
        daemon = "the controller" if host.role is HostRole.CONTROLLER else "flurmd"
        yield failure(f"{daemon} is not running on this host, so users cannot authenticate here", _start_advice(host))
    elif host.role is HostRole.NODE and context.is_served:
        yield _check_own_node(context)
    if host.setup is Setup.MANAGED:
        yield _check_revision(context)
        yield from _check_preparation(context)


def _is_daemon_running(host: LocalHost) -> bool:
    """Return whether the daemon runs. Ordinary users can tell only by the MUNGE socket that it serves."""
    if host.role is not HostRole.CONTROLLER and is_flurmd_running(host.config):
        return True
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(TIMEOUT_S)
        try:
            probe.connect(builtin_munge_socket_path(host.config))
        except OSError as error:
            return not isinstance(error, FileNotFoundError | ConnectionRefusedError)
    return True


def _start_advice(host: LocalHost) -> str:
    if host.role is HostRole.CONTROLLER or host.config.is_automatic_host:
        command = controller_start_command(host.config)
    elif Path(UNIT_DIRECTORY, "flurmd.service").exists():
        command = "systemctl start flurmd"
    elif host.setup is Setup.TOKEN:
        command = "flurmd --token TOKEN"
    else:
        command = "slurmd" if host.config.slurm_conf and not host.config.source else "flurmd"
    may_start = os.geteuid() == 0 or (host.config.source and os.access(host.config.source, os.W_OK))
    return f"{'' if may_start else 'ask an administrator to '}start it with `{command}`"


def _check_own_node(context: DoctorContext) -> Finding:
    """Report the state that the controller has for this host's node."""
    assert context.controller is not None
    name, start = context.host.node_name, f"if the node daemon is stopped, {_start_advice(context.host)}"
    try:
        node = fetch_node(context.controller, name)
    except RpcError as error:
        if error.number == Errno.ESLURM_INVALID_NODE_NAME:
            return warning(f"the cluster shows no node {name}", f"{start}; otherwise read its log")
        return note(f"cannot look up node {name}: {error}", "run this command as an operator or root")
    state = node.node_state
    if state & NodeStateFlag.NO_RESPOND or state & NODE_STATE_BASE == NodeState.UNKNOWN:
        return failure(
            f"node {name} does not respond to the controller",
            f"{start}; otherwise open port {node.port} in the firewall",
        )
    if state & (NodeStateFlag.DRAIN | NodeStateFlag.FAIL) or state & NODE_STATE_BASE == NodeState.DOWN:
        return warning(
            f"node {name} takes no new jobs: {sanitize_text(node.reason or 'no reason was given')}",
            f"after the repair, an administrator runs `flurm scontrol update nodename={name} state=resume`",
        )
    return ok(f"node {name} is in service")


def _check_revision(context: DoctorContext) -> Finding:
    """Compare a managed host's copy of the settings and the controller list with the leader's."""
    config, controller = context.host.config, context.controller
    unverified = f"configuration revision {read_cache(config.state_dir).revision} was not compared with the cluster's"
    if controller is None or not context.is_served:
        return note(unverified, "this host keeps using it until its daemon reaches a controller")
    if not context.is_administrator:
        return note(unverified, "run this command as root to compare them")
    try:
        response = controller.request(MessageType.REQUEST_CONFIG, ConfigRequest(flags=MANAGED_HOST_FLAG))
        if not isinstance(response, ConfigResponse):
            raise RpcError(Errno.SLURM_UNEXPECTED_MSG_ERROR)
        update = decode_update(response, create_signer(config), time.time(), config.munge_ttl)
    except (RpcError, NotConfiguredError, ConfigError, ValueError) as error:
        return warning(f"{unverified}: {error}", "run `flurm status` on a controller")
    cached, current = read_cache(config.state_dir), update.cluster
    advice = (
        f"a running daemon updates it about every {update.interval_s:.0f} s; if this persists, search the daemon's log "
        'for "cluster configuration"'
    )
    if (cached.revision, cached.text) != (current.revision, current.text):
        return warning(
            f"this host has configuration revision {cached.revision}, but the cluster has {current.revision}", advice
        )
    if cached.controllers != current.controllers:
        return warning("this host's list of controllers is out of date", advice)
    return ok(f"configuration revision {cached.revision} is current")


def _check_preparation(context: DoctorContext) -> Iterator[Finding]:
    """Report a host that `flurm prepare-host` would improve, and a unit whose code an ordinary user can modify."""
    config = context.host.config
    if config.slurm_user not in ("root", "0"):  # A personal cluster cannot change its hosts.
        return
    record = host_changes.read(config.state_dir)
    if record is None or not record.is_enabled:
        yield (warning if record is None else note)(
            "FLURM does not put srun on this host's PATH, resolve node names or protect jobs' shared memory at logout",
            "to get that, run `flurm prepare-host` as root"
            + ("; `flurm prepare-host --undo` declines it" if record is None else ""),
        )
    if os.geteuid() == 0 and Service(config).runs_this_installation() and (problem := installation.find_problem()):
        yield warning(f"the daemon's unit runs as root: {problem}", "make root the only user who can write there")
