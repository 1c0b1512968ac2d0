"""`flurm join`: add this host to a cluster as a node, a controller or a login host."""

import os
import time
from pathlib import Path

import click

from flurm.cli.cluster.hosts import automatic, files, preparation, requests
from flurm.cli.cluster.hosts.joining import Join, configured_name
from flurm.cli.cluster.hosts.service import foreground_option
from flurm.cli.cluster.hosts.token_input import hide_argument, load_token
from flurm.cli.common import SECONDS
from flurm.config import Config
from flurm.controller.join.tokens import AUTO, CONTROLLER, LOGIN, NODE, WITH_CA_KEY, WITH_NODE

TOKEN_VARIABLE = "FLURM_JOIN_TOKEN"  # noqa: S105


@click.command(name="join")
@files.host_config_option
@click.argument("token", envvar=TOKEN_VARIABLE)
@click.option("--name", help="Name of this host in the cluster (default: the host name).")
@click.option(
    "--advertise",
    metavar="ADDRESS",
    default="",
    help="Address at which others reach a controller (default: the one from which it reaches the cluster).",
)
@click.option(
    "--timeout", "timeout_s", type=SECONDS, default=30, show_default=True, help="How long to look for a controller."
)
@foreground_option
@preparation.no_changes_option
def command(
    config_path: Path | None,
    token: str,
    name: str | None,
    advertise: str,
    timeout_s: float,
    foreground: bool,
    no_host_changes: bool,
) -> None:
    """Add this host to a cluster, and wait until it is ready.

    TOKEN comes from `flurm init` or `flurm nodes token create`, and decides whether the host becomes a compute node, a
    controller, both as needed, or a login host. Give the token itself or the path of a file that contains it, or set
    FLURM_JOIN_TOKEN.

    Run this command as root. It fetches the keys and the configuration and starts the daemon, as an enabled unit if
    the host runs systemd. It also makes and lists the changes of `flurm prepare-host`. If it fails, it undoes its
    changes. Running it again is harmless.

    \b
    Example:
      flurm join token.txt
    """
    os.environ.pop(TOKEN_VARIABLE, None)  # The daemon must not inherit it.
    with files.changing_host(config_path, is_joining=True) as (path, current):
        claims, text = load_token(token)
        hide_argument(text)
        if advertise and claims.role not in WITH_CA_KEY:
            raise click.UsageError("--advertise is for controllers; other hosts are reached at their source address")
        name = name or configured_name(current, claims.role)
        join = Join(claims, text, name, advertise, timeout_s)
        if current.host_role and claims.role == AUTO:
            service = join.resume_as_automatic(path, current, foreground)
        elif current.host_role:
            service = join.resume(current, foreground)
        else:
            service = join.run(path, current, foreground, changes_host=not no_host_changes)
        joined_s = time.monotonic()
        files.link_slurm_conf(service.config)
        preparation.finish(service.config, no_host_changes)
        if claims.role == AUTO and not (foreground and current.host_role):
            automatic.await_placement(service)
        if claims.role in WITH_NODE and os.geteuid() == 0 and not (current.host_role or no_host_changes or foreground):
            preparation.await_other_hosts(service.config, joined_s)
        role = {NODE: "compute node", AUTO: "compute node", CONTROLLER: "controller"}.get(claims.role, "login host")
        click.echo(f"{name} is {'already' if current.host_role else 'now'} a {role} of cluster {claims.cluster}.")
        if not current.host_role:
            _print_details(service.config)
        if claims.role == AUTO and not (foreground and current.host_role):
            automatic.print_placement(service.config)
    service.finish()


def _print_details(config: Config) -> None:
    if config.host_role == CONTROLLER and not config.embedded_node:
        voters = requests.list_voters(config)
        click.echo(f"Controllers: {', '.join(sorted(voters))}")
        requests.warn_about_two_controllers(len(voters))
    elif config.host_role != LOGIN and (node := requests.find_node(config)) is not None:
        click.echo(f"Hardware: {node.cpus} CPUs, {node.real_memory} MiB" + (f", {node.gres}" if node.gres else ""))
        for name in config.slurmd.partitions:
            if config.partition(name) is None:
                click.echo(f"Warning: the cluster has no partition {name}; the node joins it once it exists.", err=True)
        if node.reason:
            click.echo(f"Warning: the node takes no jobs until you resume it: {node.reason}", err=True)
