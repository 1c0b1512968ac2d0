"""`flurm status` without the control socket: on a node, on a login host, or for an ordinary user."""

import json
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import click

from flurm.cli import user_view
from flurm.cli.cluster.doctor import cluster, role
from flurm.cli.cluster.doctor.check_context import DoctorContext
from flurm.cli.cluster.doctor.findings import Finding, Level, failure
from flurm.cli.common import NoControlAccessError
from flurm.client import tolerance
from flurm.client.connection import client_from_config
from flurm.client.errors import NotConfiguredError, RpcError
from flurm.client.version_negotiation import NegotiatingClient
from flurm.config import ConfigError
from flurm.config.local_host import HostRole, Setup
from flurm.config.managed.cache import read_cache

TIMEOUT_S = 2.5
"""How long the status waits for a controller. It is most wanted while one is down."""


def print_status(config_path: Path | None, cause: click.ClickException, as_json: bool) -> None:
    """Print this host's role, the cluster as Slurm's RPCs show it, and any problems. Exit with 1 after a failure.

    `cause` says why the control socket is unavailable. It is raised if this user should have a controller here.
    """
    try:
        context = DoctorContext(config_path, TIMEOUT_S)
    except ConfigError as error:
        raise (click.ClickException(str(error)) if isinstance(cause, NoControlAccessError) else cause) from error
    host = context.host
    is_other_users = isinstance(cause, NoControlAccessError) or not context.is_administrator
    if host.role is HostRole.CONTROLLER and (os.geteuid() == 0 or not is_other_users):
        raise cause
    findings = [*role.check(context), *cluster.check_controllers(context)]
    result: dict[str, Any] = {
        "cluster": "unknown" if host.setup is Setup.OPTIONS else context.client_config.cluster_name,
        "host_role": host.role,
        "user_view": True,
    }
    if context.controller is not None and not all(ping.error and ping.error.unreachable for ping in context.pings):
        try:
            client = NegotiatingClient(client_from_config(context.client_config))
            client.failed_addresses |= context.controller.failed_addresses
            result |= user_view.fetch_status(client)
        except (RpcError, NotConfiguredError) as error:
            if host.role is HostRole.CONTROLLER and not (isinstance(error, RpcError) and error.is_transient):
                raise cause from error
            findings.append(failure(f"cannot list the jobs and nodes: {error}", "run `flurm doctor`"))
    lines = [("role", host.describe())]
    if host.setup is Setup.MANAGED:
        result["config_revision"] = read_cache(host.config.state_dir).revision
        lines.append(("config", f"revision {result['config_revision']}"))
    if as_json:
        click.echo(json.dumps(result | {"problems": [item._asdict() for item in _problems(findings)]}, indent=2))
    else:
        click.echo(
            user_view.format_status(result) if "jobs" in result else f"cluster     {result['cluster']} (not reached)"
        )
        for label, text in (*lines, *_problem_lines(findings)):
            click.echo(f"{label:11} {text}")
    if "jobs" not in result or any(finding.level is Level.FAILURE for finding in findings):
        raise click.exceptions.Exit(1)


def fetch_tolerance(config_path: Path | None) -> dict[str, Any] | None:
    """Return how many machines may fail according to the leader, or None if that is unknown."""
    controller = DoctorContext(config_path).controller
    return None if controller is None else tolerance.fetch(controller)


def list_peer_problems(config_path: Path | None) -> Iterator[tuple[str, str]]:
    """Yield (label, text) for each problem between the running local controller and the others."""
    context = DoctorContext(config_path, TIMEOUT_S)
    return _problem_lines([*role.check(context), *cluster.check_controllers(context)])


def _problems(findings: Iterable[Finding]) -> list[Finding]:
    return [finding for finding in findings if finding.level in (Level.WARNING, Level.FAILURE)]


def _problem_lines(findings: Iterable[Finding]) -> Iterator[tuple[str, str]]:
    return ((finding.level, f"{finding.text}; {finding.advice}") for finding in _problems(findings))
