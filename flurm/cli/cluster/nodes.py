"""`flurm nodes`: list nodes and free resources, detect hardware and diagnose registration."""

import sys
from pathlib import Path
from typing import Any

import click

from flurm.cli.cluster import join_tokens, node_check
from flurm.cli.common import NoControlAccessError, format_table, json_option, read_config
from flurm.cli.control import ask_and_print
from flurm.cli.group import config_option
from flurm.console.formatting import format_value
from flurm.node import inventory
from flurm.node.gres.conf import format_node_gres, gres_conf_lines
from flurm.node.gres.detect import GpuHost, detect_gpus
from flurm.node.gres.host import GpuDriverError
from protocol import admin_requests as admin


@click.group(name="nodes")
def command() -> None:
    """List compute nodes, diagnose them and manage join tokens.

    \b
    Example:
      flurm nodes list
    """


@command.command("list")
@config_option
@json_option
def list_nodes(config_path: Path | None, as_json: bool) -> None:
    """List the nodes with their state and resource usage.

    CPUs, memory and, on a terminal, GPUs are shown as allocated/total. REASON says why a node is down or drained.
    Ordinary users see the same nodes as in sinfo.

    \b
    Example:
      flurm nodes list
    """
    try:
        ask_and_print(read_config(config_path), admin.ListNodes(), as_json, _format_nodes)
    except NoControlAccessError as denied:
        from flurm.cli import user_view

        user_view.print_view(config_path, denied, user_view.fetch_node_rows, None if as_json else _format_nodes)


def _format_nodes(rows: list[dict[str, Any]]) -> str:
    """Format the table of nodes. Scripts rely on the columns of output to a pipe."""
    hidden = () if sys.stdout.isatty() else ("gpus",)
    return format_table([{name: cell for name, cell in row.items() if name not in hidden} for row in rows])


@command.command("available-resources")
@config_option
@json_option
def available_resources(config_path: Path | None, as_json: bool) -> None:
    """Show the free CPUs, memory and GPUs outside reservations.

    Run this command on a controller host as root or as the controller's user.

    \b
    Example:
      flurm nodes available-resources
    """
    ask_and_print(read_config(config_path), admin.GetFreeResources(), as_json, _format_resources)


def _format_resources(resources: dict[str, Any]) -> str:
    """Format the cluster's free resources as totals followed by a table of nodes."""
    totals = {name: value for name, value in resources.items() if name != "by_node"}
    return f"{format_value(totals)}\n\n{format_table(resources['by_node'])}".rstrip()


@command.command("register-test")
@config_option
@json_option
@click.argument("name", metavar="NODE")
def register_test(config_path: Path | None, as_json: bool, name: str) -> None:
    """Diagnose why a node does not register.

    The controller asks the daemon on NODE to register, and reports which step fails. Run this command on a controller
    host as root or as the controller's user.

    \b
    Example:
      flurm nodes register-test node01
    """
    ask_and_print(read_config(config_path), admin.CheckRegistration(name), as_json)


@command.command("detect")
@click.option(
    "--root",
    type=click.Path(exists=True, path_type=Path),
    default="/",
    help="Directory that contains the proc, sys and dev trees used to detect GPUs (default: /).",
)
def detect(root: Path) -> None:
    """Print this machine's hardware as slurm.conf and gres.conf lines.

    \b
    Example:
      flurm nodes detect
    """
    host = GpuHost(inventory.core_cpus(), root, lambda text: click.echo(f"warning: {text}", err=True))
    try:
        hardware, gpus = inventory.detect_hardware(), detect_gpus(host)
    except GpuDriverError as error:
        raise click.ClickException(str(error)) from error
    topology = (
        f"Sockets={hardware.sockets} CoresPerSocket={hardware.cores_per_socket} "
        f"ThreadsPerCore={hardware.threads_per_core}"
    )
    line = f"NodeName={hardware.hostname} CPUs={hardware.cpus} {topology} RealMemory={hardware.real_memory_mib}"
    if not gpus:
        click.echo(f"# slurm.conf; no GPU was found\n{line}")
        return
    click.echo(f"# slurm.conf\nGresTypes=gpu\n{line} Gres={format_node_gres(gpus)}\n# gres.conf")
    click.echo("\n".join(gres_conf_lines(hardware.hostname, gpus)))


command.add_command(join_tokens.command)
command.add_command(node_check.command)
