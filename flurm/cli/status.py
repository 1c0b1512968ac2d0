"""`flurm status`: how the controller and its cluster are."""

from __future__ import annotations

import errno
import json
import os
import socket
from pathlib import Path
from typing import Any

import click

from flurm.cli.common import ask, read_config
from flurm.cli.main import config_option
from flurm.cli.waiting import what_for

INSTEAD = {"memory": "it is watched, and CPUs are bound by affinity", "devices": "only the environment hides GPUs"}


@click.command(name="status")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def command(config_path: Path | None, as_json: bool) -> None:
    """Show how the controller and its cluster are. Exit status 1 where it is not healthy."""
    config = read_config(config_path)
    status = ask(config, "/api/status?now")
    if as_json:
        click.echo(json.dumps(status, indent=2))
    else:
        click.echo(f"cluster     {status['cluster']} ({status['status']})")
        role = status.get("consensus", "unknown")
        click.echo(f"controller  {status['controller']} on {status['address']}, pid {status['pid']}, {role}")
        click.echo(f"up          {status['uptime_s']:.0f} s, version {status['version']}")
        if native := status.get("native_core"):
            click.echo(f"native core {native}")
        if nodes := status.get("nodes"):
            click.echo(f"nodes       {nodes['up']} up, {nodes['down']} down, {nodes['total']} in all")
        for what, count in status.get("unconfined", {}).items():
            click.echo(f"no cgroups  for {what} on {count} node{'s' * (count > 1)}: {INSTEAD[what]}")
        if jobs := status.get("jobs"):
            click.echo(f"jobs        {jobs['running']} running, {jobs['pending']} pending")
        click.echo(f"state       {status['state_dir']}")
        if where := page_of(status):
            click.echo(f"page        {where}")
        if awaited := what_for(status, config):
            click.echo(f"waits       {awaited}")
        if failure := status.get("log_failure"):
            click.echo(f"disk        takes no commands, so this controller keeps nothing new: {failure}")
        if failure := status.get("snapshot_failure"):
            click.echo(f"snapshots   fail, so the log grows and starts take longer: {failure}")
        if failure := status.get("checkpoint_failure"):
            click.echo(f"checkpoints fail, so there is no new one to restore: {failure}")
        if failure := status.get("scheduler_failure"):
            click.echo(f"scheduler   {failure}")
        for work, why in status.get("failing", {}).items():
            click.echo(f"failing     {work}: {why}")
    if status["status"] != "healthy":
        raise click.exceptions.Exit(1)


def page_advice(failure: str) -> str:
    """What to do where the controller could not listen for its page."""
    if failure == os.strerror(errno.EADDRNOTAVAIL):
        return "set http_host to an address of this host, and start again"
    return "free the port or name another, and start again"


def page_of(status: dict[str, Any]) -> str | None:
    """Where a browser finds the controller's page, or why it does not; None where the configuration wants none."""
    address, failure = status.get("page"), status.get("page_failure")
    if address is None:
        return None
    host, _, port = address.rpartition(":")
    if failure is not None:
        return f"none, and no metrics: http_port = {port}: {failure}; {page_advice(failure)}"
    own = socket.gethostname()
    here = {"127.0.0.1": "localhost", "0.0.0.0": own, "[::]": own}  # noqa: S104 what http_host may name
    return f"http://{here.get(host, host)}:{port}/"
