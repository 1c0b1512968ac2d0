"""`flurm status`: show this host's role and the health of its cluster."""

import json
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click

from flurm.cli.cluster.controller_problems import CGROUP_FALLBACKS, list_problems, web_ui_advice
from flurm.cli.cluster.startup_advice import certificate_warning, describe_wait
from flurm.cli.common import control_request, read_config
from flurm.cli.group import config_option
from flurm.client.login_selection import selected_login
from flurm.config import Config
from flurm.config.managed.cache import read_cache
from flurm.console.unavailable_nodes import format_counts, list_unavailable
from flurm.util.terminal_text import pluralize


@click.command(name="status")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def command(config_path: Path | None, as_json: bool) -> None:
    """Show the cluster's health, how many machines may fail, its nodes and jobs, and why nodes are drained or down.

    On a controller host, root and the controller's user see the full status, and the exit status is 1 if the controller
    is not healthy. Other users, and all users of a compute node or a login host, see the host's role, its problems and
    the nodes and job counts visible to them. The exit status is then 1 if the cluster does not respond or the host
    cannot fulfil its role. Warnings, such as a drained node, do not change the exit status.

    \b
    Example:
      flurm status
    """
    try:
        config = read_config(config_path)
        status = control_request(config, "/api/status?now")
    except click.ClickException as error:
        from flurm.cli import user_view
        from flurm.cli.cluster.host_status import print_status

        if config_path is None and selected_login():
            user_view.print_view(None, error, user_view.fetch_status, None if as_json else user_view.format_status)
        else:
            print_status(config_path, error, as_json)
        return
    status["host_role"] = "controller"
    if config.host_role:
        status["config_revision"] = read_cache(config.state_dir).revision
    if (config.host_role or len(config.controllers) > 1) and status.get("serves"):
        from flurm.cli.cluster.host_status import fetch_tolerance

        status["tolerance"] = fetch_tolerance(config_path)
    if as_json:
        click.echo(json.dumps(status, indent=2))
    else:
        peer_problems: list[tuple[str, str]] = []
        if len(config.controllers) > 1 and status.get("serves"):
            from flurm.cli.cluster.host_status import list_peer_problems

            peer_problems = list(list_peer_problems(config_path))
        for label, text in _status_lines(status, config, peer_problems):
            click.echo(f"{label:11} {text}")
    if status["status"] != "healthy":
        raise click.exceptions.Exit(1)


def _status_lines(
    status: dict[str, Any], config: Config, peer_problems: list[tuple[str, str]]
) -> Iterator[tuple[str, str]]:
    """Yield the (label, text) lines of `flurm status` for an `/api/status` response."""
    role, health = status.get("consensus", "unknown"), status["status"]
    unavailable, warnings = [*list_unavailable(status)], [*_list_warnings(status, config), *peer_problems]
    tolerance = status.get("tolerance") or {}
    if health == "healthy" and (unavailable or warnings or status.get("page_failure") or tolerance.get("failed")):
        health = "needs attention; see below"
    yield "cluster", f"{status['cluster']} ({health})"
    yield "controller", f"{status['controller']} on {status['address']}, pid {status['pid']}, {role}"
    if tolerance:
        from flurm.client.tolerance import describe

        yield "failover", describe(tolerance)
    yield "up", f"{status['uptime_s']:.0f} s, version {status['version']}"
    if native := status.get("native_core"):
        yield "native core", native
    if "nodes" in status:
        yield "nodes", format_counts(status)
    yield from unavailable
    for resource, count in status.get("unconfined", {}).items():
        yield "no cgroups", f"for {resource} on {pluralize(count, 'node')}: {CGROUP_FALLBACKS[resource]}"
    if jobs := status.get("jobs"):
        yield "jobs", f"{jobs['running']} running, {jobs['pending']} pending"
    yield "role", "controller and compute node" if config.embedded_node else "controller"
    if "config_revision" in status:
        yield "config", f"revision {status['config_revision']}"
    yield "state", status["state_dir"]
    if url := describe_web_ui(status):
        yield "web UI", url
    yield from warnings


def _list_warnings(status: dict[str, Any], config: Config) -> Iterator[tuple[str, str]]:
    """Yield (label, text) for each problem of the local controller."""
    if awaited := describe_wait(status, config):
        yield "waiting", awaited
    if expiry := certificate_warning(status, renews_itself=config.host_role is not None):
        yield "certificate", expiry
    yield from list_problems(status)


def describe_web_ui(status: dict[str, Any]) -> str | None:
    """Return the web UI's URL or the reason that it is unavailable, or None if it is disabled."""
    address, failure = status.get("page"), status.get("page_failure")
    if address is None:
        return None
    host, _, port = address.rpartition(":")
    if failure is not None:
        return f"unavailable, as are metrics: cannot listen on http_port = {port}: {failure}; {web_ui_advice(failure)}"
    if url := status.get("page_url"):
        return f"{url.rstrip('/')}/"
    scheme = "https" if status.get("page_https") else "http"
    hostname = socket.gethostname()
    host_by_bind_address = {"127.0.0.1": "localhost", "0.0.0.0": hostname, "[::]": hostname}  # noqa: S104  # only a key
    return f"{scheme}://{host_by_bind_address.get(host, host)}:{port}/"
