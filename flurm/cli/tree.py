"""`flurm tree`: the supervision tree of the running controller."""

from __future__ import annotations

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

from flurm.cli.common import ask, read_config
from flurm.cli.main import config_option
from flurm.cli.top import processes, rates, size
from flurm.cli.tree_screen import duration, screen
from flurm.config import Config

WIDTH = 200
"""Where there is no terminal: whoever reads it with grep or awk wants a process on a line."""


@click.command(name="tree")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option("--watch", is_flag=True, help="Refresh the display every second until interrupted.")
def command(config_path: Path | None, as_json: bool, watch: bool) -> None:
    """Show the controller's supervision tree.

    The tree lists each internal process (actor) under the supervisor that restarts it, with its uptime, restart count,
    queued and handled messages, and memory use.

    \b
    Example:
      flurm tree --watch
    """
    config = read_config(config_path)
    console = Console(highlight=False, width=None if sys.stdout.isatty() else WIDTH)
    with contextlib.suppress(KeyboardInterrupt):
        looks = _looks(config) if watch else itertools.islice(_looks(config), 1)
        if watch and sys.stdout.isatty() and not as_json:
            _watch(console, looks)
        for roots in looks:
            if as_json:
                click.echo(json.dumps(roots, indent=2))
            else:
                console.print(*(_draw(root, None) for root in roots))


def _looks(config: Config) -> Iterator[list[dict[str, Any]]]:
    """The tree now, and every second from then on."""
    before: dict[str, dict[str, Any]] = {}
    before_s = 0.0
    while True:
        roots, began_s = _fetch(config), time.monotonic()
        used = processes(config)
        _add_usage(roots, rates(before, used, began_s - before_s) if before else used)
        yield roots
        before, before_s = used, began_s
        time.sleep(1)


def _watch(console: Console, looks: Iterator[list[dict[str, Any]]]) -> None:
    with console.screen() as shown:
        for roots in looks:
            shown.update(Text("\n".join(screen(roots, *console.size)), no_wrap=True))


def _fetch(config: Config) -> list[dict[str, Any]]:
    roots: list[dict[str, Any]] = ask(config, "/api/tree")
    return roots


def _add_usage(rows: list[dict[str, Any]], used: dict[str, dict[str, Any]]) -> None:
    """Put memory and messages per second beside each process; the average of its life where nothing is compared."""
    for row in rows:
        usage = used.get(row["pid"], {})
        row["memory"] = usage.get("memory", 0)
        average = row["handled"] / row["uptime_s"] if row["uptime_s"] else 0.0
        row["messages_per_s"] = round(usage.get("messages", average), 1)
        _add_usage(row["children"], used)


def _draw(row: dict[str, Any], parent: Tree | None) -> Tree:
    text = _line(row)
    branch = Tree(text) if parent is None else parent.add(text)
    for purpose, number in row.get("threads", {}).items():
        branch.add(f"[dim]{escape(purpose)}{f' x{number}' if number > 1 else ''}[/dim]")
    for child in row["children"]:
        _draw(child, branch)
    return branch


def _line(row: dict[str, Any]) -> str:
    facts = [row["pid"]]
    if row["strategy"]:
        facts.append(row["strategy"])
    if row["status"] != "running":
        facts.append(row["status"])
    facts.append(f"up {duration(row['uptime_s'])}")
    facts.append(f"restarts {row['restarts']}")
    if row["kind"] == "worker":
        facts += [f"mailbox {row['mailbox']}", f"handled {row['handled']}"]
        facts += [f"{row['messages_per_s']:g}/s", size(row["memory"])]
    label = row["id"] if row["name"] in (None, row["id"]) else row["name"]
    return f"{label}  " + "  ".join(facts)
