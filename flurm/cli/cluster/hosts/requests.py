"""The Slurm RPCs and administrative requests with which `init`, `join` and `leave` query and change the cluster."""

from pathlib import Path

import click

from flurm.cli.common import NotRunningError, control_request
from flurm.cli.control import ask
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.nodes import fetch_node
from flurm.config import Config, builtin_munge_socket_path
from flurm.config.auth import create_signer
from flurm.config.directories import is_spare
from flurm.node.daemon_startup import is_flurmd_running
from protocol import admin_requests as admin
from protocol.constants import NODE_STATE_BASE, MessageType, NodeState, NodeStateFlag
from protocol.errno import Errno
from protocol.messages import NodeInfo, NodeUpdate


def connect(config: Config) -> ControllerClient:
    """Return a client that signs with the key file, so that it works while the host's daemon is stopped."""
    addresses = [(entry.host, entry.port) for entry in config.all_controllers]
    return ControllerClient(addresses, create_signer(config), config.message_timeout, config=config)


def list_voters(config: Config) -> list[str]:
    """Return the names of the voting controllers, as the local one knows them. Raises ClickException."""
    return list(ask(config, admin.GetRaftStatus())["configuration"]["voters"])


def is_member(config: Config) -> bool:
    """Return whether the local controller has been added to the cluster. Raises ClickException."""
    return bool(control_request(config, "/api/status")["waits_for"] != "to be added")


def warn_about_two_controllers(count: int) -> None:
    """Print a warning if the cluster has exactly two controllers."""
    if count == 2:
        click.echo(
            "Warning: two controllers tolerate no failure, because a majority needs both. Add a third one.", err=True
        )


def find_node(config: Config) -> NodeInfo | None:
    """Return the record of this host's node, or None if the cluster has none. Raises RpcError."""
    try:
        return fetch_node(connect(config), config.slurmd.node_name)
    except RpcError as error:
        if error.number != Errno.ESLURM_INVALID_NODE_NAME:
            raise
        return None


def is_node_idle(config: Config) -> bool:
    """Return whether this host's node has no allocated CPU, or does not exist. Raises RpcError."""
    return (node := find_node(config)) is None or not node.select_nodeinfo.alloc_cpus


def drain_node(config: Config) -> None:
    """Stop new jobs from starting on this host's node. Raises RpcError."""
    update = NodeUpdate(
        node_names=config.slurmd.node_name, node_state=NodeStateFlag.DRAIN, reason="leaving the cluster"
    )
    connect(config).request(MessageType.REQUEST_UPDATE_NODE, update)


def delete_node(config: Config) -> bool:
    """Delete this host's node, or return False if jobs still use it. Raises RpcError."""
    try:
        connect(config).request(MessageType.REQUEST_DELETE_NODE, NodeUpdate(node_names=config.slurmd.node_name))
    except RpcError as error:
        if error.number not in (Errno.ESLURM_NODES_BUSY, Errno.ESLURM_INVALID_NODE_NAME):
            raise
        return error.number != Errno.ESLURM_NODES_BUSY
    return True


def find_controller_obstacle(config: Config, *, must_serve: bool = True) -> str | None:
    """Return why the local controller is not running or not serving clients, or None if it is.

    On a spare, the node daemon takes its place.
    """
    if is_spare(config.state_dir):
        return _find_node_obstacle(config, must_register=must_serve)
    try:
        status = control_request(config, "/api/status")
    except NotRunningError:
        return "the controller is starting"
    if must_serve and not (status.get("ready") and status["serves"]):  # "ready" appears with the first health check.
        return f"the controller does not serve clients yet ({status['waits_for'] or status['status']})"
    return "this host's node has not registered" if must_serve and status["awaits_own_node"] else None


def find_obstacle(config: Config) -> str | None:
    """Return why this host cannot fulfil its role yet, or None if it is ready."""
    if config.host_role == "controller" and not is_spare(config.state_dir):
        # Until a new controller has copied the history, losing the older controllers would lose it.
        return find_controller_obstacle(config) or ask(config, admin.FlushAccounting())
    return _find_node_obstacle(config)


def _find_node_obstacle(config: Config, *, must_register: bool = True) -> str | None:
    if not is_flurmd_running(config):
        return "flurmd is starting"
    if not (munge_socket := Path(builtin_munge_socket_path(config))).is_socket():
        return f"flurmd has not created the MUNGE socket {munge_socket}; if this persists, read its log and restart it"
    if not must_register:
        return None
    try:
        node = find_node(config)
    except RpcError as error:
        return str(error)
    is_registered = (
        node is not None
        and node.slurmd_start_time
        and node.node_state & NODE_STATE_BASE != NodeState.UNKNOWN
        and not node.node_state & NodeStateFlag.NO_RESPOND
    )
    return None if is_registered or config.host_role == "login" else "the node has not registered"
