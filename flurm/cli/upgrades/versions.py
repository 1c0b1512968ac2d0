"""`flurm versions`: list the running, previous and available releases."""

import json
from pathlib import Path

import click

from flurm.cli.common import read_config, to_local_time
from flurm.cli.control import ask_and_print
from flurm.cli.group import config_option
from flurm.cli.upgrades import rollout
from flurm.cli.upgrades.local_node import local_node, node_options
from flurm.console.formatting import format_value
from flurm.node.upgrade_requests import NodeRequest, send_request
from protocol import admin_requests as admin


@click.command(name="versions")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option("--cluster", "whole_cluster", is_flag=True, help="Show each host's part in the latest upgrade.")
@node_options
def command(config_path: Path | None, as_json: bool, whole_cluster: bool, node: bool, spool_dir: Path | None) -> None:
    """List the running, previous and available releases of this controller or node daemon.

    The state of a release is `runs` (active), `before` (the rollback target), `installed` (used after a restart) or
    `ready` (available to `flurm upgrade`).

    \b
    Example:
      flurm versions
    """
    if whole_cluster:
        ask_and_print(read_config(config_path), admin.GetRolloutStatus(), as_json, rollout.format_status)
        return
    if node or spool_dir:
        with local_node(config_path, spool_dir) as spool:
            rows = send_request(spool, NodeRequest("versions"))
        click.echo(json.dumps(rows, indent=2) if as_json else _format_releases(rows))
        return
    ask_and_print(read_config(config_path), admin.ListReleases(), as_json, _format_releases)


def _format_releases(rows: list[dict[str, str]]) -> str:
    """Format the rows of `flurm versions`, converting their timestamps to local time in place."""
    for row in rows:
        row["since"] = to_local_time(row["since"] + row.pop("zone", ""))
    return format_value(rows)
