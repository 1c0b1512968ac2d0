"""`flurm nodes`: what nodes there are, what is free on them, and why one does not register."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from flurm.cli import join_tokens
from flurm.cli.common import NoControlAccess, columns, json_option, read_config, show_result
from flurm.cli.main import config_option
from flurm.console.show import text
from flurm.node import inventory
from flurm.node.cards.conf import gres_text, lines_for
from flurm.node.cards.detect import Machine, detected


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

    CPUs and memory are shown as allocated/total. REASON says why a node is down or drained. Ordinary users see the same
    nodes as in sinfo.

    \b
    Example:
      flurm nodes list
    """
    try:
        show_result(read_config(config_path), "node_manager.list_nodes()", as_json, show=columns)
    except NoControlAccess as denied:
        from flurm.cli import user_view

        user_view.show(config_path, denied, user_view.node_rows, None if as_json else columns)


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
    show_result(read_config(config_path), "node_manager.available_resources()", as_json, show=_resources_text)


def _resources_text(found: dict[str, Any]) -> str:
    totals = {name: value for name, value in found.items() if name != "by_node"}
    return f"{text(totals)}\n\n{columns(found['by_node'])}".rstrip()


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
    show_result(read_config(config_path), f"node_manager.register_test({name!r})", as_json, timeout_s=30)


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
    it, cards = inventory.hardware(), detected(Machine(inventory.core_cpus(), root))
    shape = f"Sockets={it.sockets} CoresPerSocket={it.cores_per_socket} ThreadsPerCore={it.threads_per_core}"
    line = f"NodeName={it.hostname} CPUs={it.cpus} {shape} RealMemory={it.real_memory_mib}"
    if not cards:
        click.echo(f"# slurm.conf; no GPU was found\n{line}")
        return
    click.echo(f"# slurm.conf\nGresTypes=gpu\n{line} Gres={gres_text(cards)}\n# gres.conf")
    click.echo("\n".join(lines_for(it.hostname, cards)))


command.add_command(join_tokens.command)
