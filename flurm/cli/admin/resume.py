"""`flurm resume`: accept new jobs again after `flurm drain`, or return nodes to service."""

from pathlib import Path

import click

from flurm.cli.common import read_config
from flurm.cli.control import ask_and_print
from flurm.cli.group import config_option
from protocol import admin_requests as admin


@click.command(name="resume")
@config_option
@click.argument("nodes", required=False)
def command(config_path: Path | None, nodes: str | None) -> None:
    """Accept new jobs again, or return nodes to service.

    Without NODES, undo `flurm drain`. With NODES, resume those nodes and clear quarantine's evidence against them, like
    `scontrol update State=RESUME`.

    \b
    Examples:
      flurm resume
      flurm resume node01
    """
    if nodes is None:
        ask_and_print(read_config(config_path), admin.Resume())
        return
    from flurm.cli.job_commands import connect
    from flurm.client.errors import RpcError
    from flurm.client.node_resumption import explain_unresumed
    from flurm.client.nodes import load_nodes
    from protocol.constants import MessageType, NodeStateFlag
    from protocol.errno import Errno
    from protocol.messages.nodes import NodeUpdate

    with connect(config_path) as controller:
        update = NodeUpdate(node_names=nodes, node_state=int(NodeStateFlag.RESUME))
        try:
            controller.request(MessageType.REQUEST_UPDATE_NODE, update)
        except RpcError as error:
            if error.number != Errno.ESLURM_INVALID_NODE_STATE:
                raise
            if problem := explain_unresumed(nodes, load_nodes(controller)):
                raise click.ClickException(" ".join(filter(None, (problem, error.message)))) from None
