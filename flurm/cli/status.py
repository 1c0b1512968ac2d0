"""`flurm status`: how the controller and its cluster are."""

from __future__ import annotations

import errno
import json
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click

from flurm.cli.common import NoControlAccess, ask, read_config
from flurm.cli.main import config_option
from flurm.cli.waiting import of_certificate, what_for
from flurm.config import Config
from flurm.health_keys import TASK_BY_KEY

INSTEAD = {
    "memory": "memory limits are enforced by polling, and CPUs are bound by affinity",
    "devices": "GPU access is restricted only by environment variables",
}
_FAILURES = (
    ("closed", "drained", "new jobs are rejected until you run `flurm resume`; reason: "),
    ("log_failure", "disk", "Raft log writes are failing, so this controller cannot store changes: "),
    ("snapshot_failure", "snapshots", "snapshot writes are failing, so the Raft log grows and restarts take longer: "),
    ("not_voting", "raft", "this controller does not vote in Raft elections: "),
    ("checkpoint_failure", "checkpoints", "checkpoint writes are failing, so no recent checkpoint can be restored: "),
    ("scheduler_failure", "scheduler", ""),
    ("clocks", "clocks", ""),
    ("state_divergence", "replica", ""),
)


@click.command(name="status")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def command(config_path: Path | None, as_json: bool) -> None:
    """Show the health of the controller and the number of nodes and jobs.

    On a controller host, root and the controller's user see the full status, and the exit status is 1 if the controller
    is not healthy. Other users see whether the cluster responds, and counts of the nodes and jobs visible to them.

    \b
    Example:
      flurm status
    """
    config = read_config(config_path)
    try:
        status = ask(config, "/api/status?now")
    except NoControlAccess as denied:
        from flurm.cli import user_view

        user_view.show(config_path, denied, user_view.status, None if as_json else user_view.status_text)
        return
    if as_json:
        click.echo(json.dumps(status, indent=2))
    else:
        for label, text in _lines(status, config):
            click.echo(f"{label:11} {text}")
    if status["status"] != "healthy":
        raise click.exceptions.Exit(1)


def _lines(status: dict[str, Any], config: Config) -> Iterator[tuple[str, str]]:
    role = status.get("consensus", "unknown")
    yield "cluster", f"{status['cluster']} ({status['status']})"
    yield "controller", f"{status['controller']} on {status['address']}, pid {status['pid']}, {role}"
    yield "up", f"{status['uptime_s']:.0f} s, version {status['version']}"
    if native := status.get("native_core"):
        yield "native core", native
    if nodes := status.get("nodes"):
        yield "nodes", f"{nodes['up']} up, {nodes['down']} down, {nodes['total']} total"
    for what, count in status.get("unconfined", {}).items():
        yield "no cgroups", f"for {what} on {count} node{'s' * (count > 1)}: {INSTEAD[what]}"
    if jobs := status.get("jobs"):
        yield "jobs", f"{jobs['running']} running, {jobs['pending']} pending"
    yield "state", status["state_dir"]
    if where := page_of(status):
        yield "web UI", where
    if awaited := what_for(status, config):
        yield "waiting", awaited
    if ending := of_certificate(status):
        yield "certificate", ending
    yield from troubles(status)


def troubles(status: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """What a controller that runs leaves undone, each with its label."""
    if keys := status.get("awaits_restart"):
        yield "restart", f"restart the controller to apply the changes to {', '.join(keys)}"
    yield from ((label, f"{meaning}{status[key]}") for key, label, meaning in _FAILURES if status.get(key))
    yield from (("failing", f"{TASK_BY_KEY.get(key, key)}: {why}") for key, why in status.get("failing", {}).items())


def page_advice(failure: str) -> str:
    """What to do where the controller could not listen for its page."""
    if failure == os.strerror(errno.EADDRNOTAVAIL):
        return "set http_host to an address of this host, then restart the controller"
    return "free the port or change http_port, then restart the controller"


def page_of(status: dict[str, Any]) -> str | None:
    """Where a browser finds the controller's page, or why it does not; None where the configuration wants none."""
    address, failure = status.get("page"), status.get("page_failure")
    if address is None:
        return None
    host, _, port = address.rpartition(":")
    if failure is not None:
        return f"unavailable, as are metrics: cannot listen on http_port = {port}: {failure}; {page_advice(failure)}"
    own = socket.gethostname()
    here = {"127.0.0.1": "localhost", "0.0.0.0": own, "[::]": own}  # noqa: S104 what http_host may name
    return f"http://{here.get(host, host)}:{port}/"
