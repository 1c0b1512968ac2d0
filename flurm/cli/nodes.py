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
    """Look at nodes."""


@command.command("list")
@config_option
@json_option
def list_nodes(config_path: Path | None, as_json: bool) -> None:
    """List every node: state, CPUs and memory in use, why it is out of service."""
    try:
        show_result(read_config(config_path), "node_manager.list_nodes()", as_json, show=columns)
    except NoControlAccess as denied:
        from flurm.cli import user_view

        user_view.show(config_path, denied, user_view.node_rows, None if as_json else columns)


@command.command("available-resources")
@config_option
@json_option
def available_resources(config_path: Path | None, as_json: bool) -> None:
    """Show what a job outside of reservations could get right now."""
    show_result(read_config(config_path), "node_manager.available_resources()", as_json, show=_resources_text)


def _resources_text(found: dict[str, Any]) -> str:
    totals = {name: value for name, value in found.items() if name != "by_node"}
    return f"{text(totals)}\n\n{columns(found['by_node'])}".rstrip()


@command.command("register-test")
@config_option
@json_option
@click.argument("name", metavar="NODE")
def register_test(config_path: Path | None, as_json: bool, name: str) -> None:
    """Ask NODE to register, and say where that fails and what to do."""
    show_result(read_config(config_path), f"node_manager.register_test({name!r})", as_json, timeout_s=30)


@command.command("detect")
@click.option(
    "--root", type=click.Path(exists=True, path_type=Path), default="/", help="Where /proc, /sys and /dev are."
)
def detect(root: Path) -> None:
    """Show what this machine has, as the lines that would configure it."""
    it, cards = inventory.hardware(), detected(Machine(inventory.core_cpus(), root))
    shape = f"Sockets={it.sockets} CoresPerSocket={it.cores_per_socket} ThreadsPerCore={it.threads_per_core}"
    line = f"NodeName={it.hostname} CPUs={it.cpus} {shape} RealMemory={it.real_memory_mib}"
    if not cards:
        click.echo(f"# slurm.conf; no GPU was found\n{line}")
        return
    click.echo(f"# slurm.conf\nGresTypes=gpu\n{line} Gres={gres_text(cards)}\n# gres.conf")
    click.echo("\n".join(lines_for(it.hostname, cards)))


command.add_command(join_tokens.command)
