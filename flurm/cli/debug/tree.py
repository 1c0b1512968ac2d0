"""`flurm tree`: show the supervision tree of the running controller."""

import contextlib
import itertools
import json
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
from rich.console import Console
from rich.markup import escape
from rich.text import Text
from rich.tree import Tree

from flurm.cli.common import control_request, read_config
from flurm.cli.debug.top import compute_rates, fetch_process_stats
from flurm.cli.debug.tree_screen import format_uptime, render_screen
from flurm.cli.group import config_option
from flurm.config import Config
from protocol.sizes import format_size

PIPE_WIDTH = 200
"""The output width without a terminal. It keeps each process on one line for grep and awk."""


@click.command(name="tree")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option("--watch", is_flag=True, help="Refresh the display every second until interrupted.")
def command(config_path: Path | None, as_json: bool, watch: bool) -> None:
    """Show the controller's supervision tree.

    The tree lists each internal process (actor) under the supervisor that restarts it, with its uptime, restart count,
    queued and handled messages, memory use, and what it does.

    \b
    Example:
      flurm tree --watch
    """
    config = read_config(config_path)
    console = Console(highlight=False, width=None if sys.stdout.isatty() else PIPE_WIDTH)
    with contextlib.suppress(KeyboardInterrupt):
        snapshots = _poll_tree(config) if watch else itertools.islice(_poll_tree(config), 1)
        if watch and sys.stdout.isatty() and not as_json:
            _watch(console, snapshots)
        for roots in snapshots:
            if as_json:
                click.echo(json.dumps(roots, indent=2))
            else:
                console.print(*(_build_tree(root, None) for root in roots))


def _poll_tree(config: Config) -> Iterator[list[dict[str, Any]]]:
    """Yield the supervision tree with usage statistics, immediately and then once a second."""
    before: dict[str, dict[str, Any]] = {}
    before_s = 0.0
    while True:
        roots, now_s = _fetch_tree(config), time.monotonic()
        stats = fetch_process_stats(config)
        _add_usage(roots, compute_rates(before, stats, now_s - before_s) if before else stats)
        yield roots
        before, before_s = stats, now_s
        time.sleep(1)


def _watch(console: Console, snapshots: Iterator[list[dict[str, Any]]]) -> None:
    """Redraw the full terminal screen for each snapshot of the controller's supervision tree."""
    with console.screen() as display:
        for roots in snapshots:
            display.update(Text("\n".join(render_screen(roots, *console.size)), no_wrap=True))


def _fetch_tree(config: Config) -> list[dict[str, Any]]:
    """Return the roots of the running controller's supervision tree, with nested "children"."""
    roots: list[dict[str, Any]] = control_request(config, "/api/tree")
    return roots


def _add_usage(rows: list[dict[str, Any]], stats: dict[str, dict[str, Any]]) -> None:
    """Add memory use and messages per second to each actor of a supervision tree, in place.

    `stats` is keyed by process ID. If it has no rate for an actor, the average over the actor's lifetime is used.
    """
    for row in rows:
        usage = stats.get(row["pid"], {})
        row["memory"] = usage.get("memory", 0)
        average = row["handled"] / row["uptime_s"] if row["uptime_s"] else 0.0
        row["messages_per_s"] = round(usage.get("messages", average), 1)
        _add_usage(row["children"], stats)


def _build_tree(row: dict[str, Any], parent: Tree | None) -> Tree:
    """Build the Rich tree for a process and its descendants, under `parent` if given."""
    text = _format_process(row)
    branch = Tree(text) if parent is None else parent.add(text)
    for purpose, number in row.get("threads", {}).items():
        label = f"{purpose} x{number}" if number > 1 else purpose
        if (restarts := row.get("thread_restarts", {}).get(purpose)) is not None:
            label += f"  restarts {restarts}"
        branch.add(f"[dim]{escape(label)}[/dim]")
    for child in row["children"]:
        _build_tree(child, branch)
    return branch


def _format_process(row: dict[str, Any]) -> str:
    """Format an actor's name, ID, uptime, statistics and description as one line of `flurm tree`."""
    fields = [row["pid"]]
    if os_pid := row.get("os_pid"):
        fields.append(f"OS process {os_pid}")
    if row["strategy"]:
        fields.append(row["strategy"])
    if row["status"] != "running":
        fields.append(row["status"])
    fields.append(f"up {format_uptime(row['uptime_s'])}")
    fields.append(f"restarts {row['restarts']}")
    if row["kind"] == "worker":
        fields += [f"mailbox {row['mailbox']}", f"handled {row['handled']}"]
        fields += [f"{row['messages_per_s']:g}/s", format_size(row["memory"])]
    if description := row.get("description"):
        fields.append(f"[italic]({escape(description)})[/italic]")
    label = row["id"] if row["name"] in (None, row["id"]) else row["name"]
    return f"{label}  " + "  ".join(fields)
