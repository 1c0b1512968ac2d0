"""`flurm init`: start a cluster that other hosts can join, or convert the single-machine cluster of this host."""

import contextlib
import os
import re
from pathlib import Path

import click
from msgspec.structs import replace

from flurm.app.managed_host import seed_cluster
from flurm.cli.cluster.hosts import files, keys, network, preparation, relocation, requests
from flurm.cli.cluster.hosts.service import Service, foreground_option
from flurm.cli.control import ask
from flurm.config import Config
from flurm.config.addresses import is_loopback
from flurm.config.directories import has_controller_state, is_spare
from flurm.config.discovery import CONTROL_SOCKET, find_shadowed_site, find_slurmctld_config
from flurm.config.load import SYSTEM_CONFIG_FILES
from flurm.config.managed.cache import read_cache
from flurm.config.munge_key import SYSTEM_KEY
from flurm.controller.join.enrolment import listening_ports
from flurm.controller.join.tokens import AUTO, CONTROLLER, NODE
from flurm.storage.files import write_atomically
from flurm.util.deferred_signals import defer_signals
from protocol import admin_requests as admin
from protocol.gateway import DEFAULT_PORT as DEFAULT_GATEWAY_PORT

JOIN_PORT = 6815
TOKEN_TTL_S = 3600
TOKEN_USES = {NODE: 1000, AUTO: 100, CONTROLLER: 6}
_HOSTS_OF_ROLE = {
    NODE: "compute node",
    AUTO: "further machine. All of them run jobs, and any three survive the loss of one",
    CONTROLLER: "further controller (three in all tolerate one failure)",
}


@click.command(name="init")
@files.host_config_option
@click.option(
    "--advertise",
    metavar="ADDRESS",
    help="Address at which other hosts reach this one (default: slurmctld_host, or that of the default route).",
)
@click.option("--cluster-name", metavar="NAME", help="Name of a new cluster (default: cluster).")
@click.option(
    "--with-node",
    is_flag=True,
    help="Run jobs on every host, and place the controllers automatically. Root on any host can then read their keys.",
)
@foreground_option
@preparation.no_changes_option
def command(
    config_path: Path | None,
    advertise: str | None,
    cluster_name: str | None,
    with_node: bool,
    foreground: bool,
    no_host_changes: bool,
) -> None:
    """Start a cluster that other hosts can join, with this host as its first controller.

    If this host has a single-machine cluster, it is converted with its jobs, history and settings. The command prints
    one `flurm join` command for hosts that run jobs and one for dedicated controllers, each valid for several hosts for
    an hour. Run it again on any controller to get new ones. If that controller's address has changed, give the new one
    as --advertise.

    Run this command as root. If the host runs systemd, the controller is installed as an enabled unit. The command also
    makes and lists the changes of `flurm prepare-host`.

    \b
    Example:
      flurm init --advertise 10.0.0.1
    """
    with files.changing_host(config_path) as (path, current):
        _check_request(current, cluster_name, with_node)
        is_new = current.host_role is None and not has_controller_state(current)
        if current.host_role is None:
            address = advertise or _default_address(current)
            service = _create_cluster(path, current, address, cluster_name, with_node, foreground, not no_host_changes)
            _warn_about_other_clusters(service.config)
        else:
            Service(current, foreground).check_installation()
            if advertise not in (None, previous := current.slurmctld_host):
                current = relocation.change_files(path, current, advertise or "")
            service = Service(current, foreground)
            service.start()
            if advertise:
                service.wait_until_ready(lambda: requests.find_controller_obstacle(current, must_serve=False))
                relocation.announce(current, previous)
        files.link_slurm_conf(service.config)
        # A restarted container must wait for the other controllers indefinitely, and must not log new tokens.
        if not (is_restart := foreground and current.host_role):
            service.wait_until_ready(lambda: requests.find_controller_obstacle(service.config))
        preparation.finish(service.config, no_host_changes)
        if not is_restart:
            _print_join_commands(service.config, is_new)
    service.finish()


def _check_request(current: Config, cluster_name: str | None, with_node: bool) -> None:
    name, has_state = current.cluster_name, has_controller_state(current)
    if current.host_role not in (None, CONTROLLER):
        problem = f"this host has joined cluster {name}, but not as a controller; run this command on a controller"
    elif has_state and cluster_name not in (None, name):
        problem = f"this host already has the cluster {name}, which cannot be renamed; omit --cluster-name"
    elif has_state and (owner := Path(current.state_dir, "raft").stat().st_uid) != os.geteuid():
        problem = f"the cluster in {current.state_dir} runs as uid {owner}, and only that user can convert it"
    elif with_node and current.host_role and not current.embedded_node:
        problem = "--with-node works only for a new cluster; `flurm leave --force` discards this controller"
    elif current.auth_type != "munge":
        problem = f"joining hosts receive the MUNGE key, but auth_type is {current.auth_type}; set it to munge"
    elif current.host_role is None and (
        current.slurm_conf
        or len(current.controllers) > 1
        or find_slurmctld_config(current)
        or (not os.environ.get("FLURM_CONF") and find_shadowed_site(current))
    ):
        problem = "a cluster with a slurm.conf or several controllers cannot be converted; keep managing its files"
    else:
        return
    raise click.ClickException(problem)


def _default_address(current: Config) -> str:
    """Return the address that existing nodes and tokens already use, or else detect one."""
    with contextlib.suppress(click.ClickException):
        network.check_advertised(current.slurmctld_host)
        if not is_loopback(current.slurmctld_host):
            return current.slurmctld_host
    return network.detect_address()


def _create_cluster(
    path: Path,
    current: Config,
    address: str,
    cluster_name: str | None,
    with_node: bool,
    foreground: bool,
    changes_host: bool,
) -> Service:
    """Write the host's files and start the controller. On failure, return to the previous files and controller."""
    network.check_advertised(address)
    planned = Service(replace(current, host_role=CONTROLLER), foreground)
    planned.check_unit()
    planned.check_installation()
    directory, previous = files.tls_directory(current), Service(current)
    was_running, converts = previous.pid is not None, has_controller_state(current)
    # A new controller runs no jobs by default, because any holder of the MUNGE key can run a job as root.
    host = {"slurmctld_host": address, "embedded_node": with_node or (current.embedded_node and converts)}
    name = cluster_name or current.cluster_name
    shared = {"join_port": current.join_port or JOIN_PORT, "cluster_name": name}
    shared["gateway_port"] = current.gateway_port or DEFAULT_GATEWAY_PORT
    saved, service = files.SavedFiles(path, current), previous
    try:
        previous.remove()
        host["munge_key"] = keys.prepare_munge_key(current, converts)
        keys.prepare_certificates(directory, replace(current, cluster_name=name), converts)
        if path.exists():  # Its comments are not carried over.
            write_atomically(path.with_name(f"{path.name}.before-init"), [path.read_bytes()], 0o600)
        preparation.choose(current, is_enabled=changes_host)
        config = seed_cluster(path, current, host, shared)
        with network.listening(address, listening_ports(config, CONTROLLER)):
            service = Service(config, foreground)
        service.start()
        service.wait_until_ready(lambda: requests.find_controller_obstacle(config, must_serve=False))
    except BaseException:
        with defer_signals():
            # A controller that has started may have committed the new configuration, so the old files no longer fit.
            if converts and service is not previous and (service.pid or not read_cache(current.state_dir).is_seed):
                click.echo("The cluster has already been converted; run `flurm init` again to finish.", err=True)
                raise
            service.remove()
            preparation.undo(service.config)
            saved.restore()
            if was_running:
                previous.start()
                previous.wait_until_ready(lambda: requests.find_controller_obstacle(current))
        raise
    return service


def _warn_about_other_clusters(config: Config) -> None:
    if config.munge_key == SYSTEM_KEY:
        click.echo(
            f"Warning: this cluster uses {SYSTEM_KEY}, and gives it to every host that joins. If another cluster uses "
            "that key too, each can act as root on the other.",
            err=True,
        )
    if config.source not in SYSTEM_CONFIG_FILES:
        return
    # The kernel's list shows a user's controller without any access to that user's files.
    sockets = Path("/proc/net/unix").read_text(errors="replace")
    if others := set(re.findall(rf" (/.*)/{re.escape(CONTROL_SOCKET)}$", sockets, re.M)) - {config.state_dir}:
        click.echo(
            f"Warning: the cluster in {min(others)!r} was not converted, and commands on this host now use the new "
            "one. Its owner can still reach its jobs by setting FLURM_CONF to the slurm.conf in that directory.",
            err=True,
        )


def _print_join_commands(config: Config, is_new: bool) -> None:
    kind = "spare controller" if is_spare(config.state_dir) else "controller"
    click.echo(f"{config.member_name} is a {kind} of cluster {config.cluster_name}, at {config.slurmctld_host}.")
    if not config.embedded_node:
        click.echo("A controller runs no jobs, so the cluster needs at least one compute node.")
        if is_new:
            click.echo("To run jobs on this host too, start over now: `flurm leave --force; flurm init --with-node`.")
    for role in (AUTO if config.embedded_node else NODE, CONTROLLER):
        token = ask(config, admin.CreateJoinToken(TOKEN_TTL_S, TOKEN_USES[role], role))
        hosts = (
            "host that should only be a controller, if any"
            if role == CONTROLLER and config.embedded_node
            else _HOSTS_OF_ROLE[role]
        )
        click.echo(f"\nRun this on each {hosts}:\n\n  flurm join {token}")
    ports = sorted([*listening_ports(config, CONTROLLER).values(), *listening_ports(config, NODE).values()])
    ports = sorted([*ports, config.gateway_port]) if config.gateway_port else ports
    srun = f"{config.srun_port_range} for srun" if config.srun_port_range else "all others for srun"
    click.echo(
        f"\nIf the hosts have firewalls, open these TCP ports between them: {', '.join(map(str, ports))}, and {srun}."
    )
    click.echo("Keep both commands secret. They are valid for one hour; `flurm init` prints new ones.")
    for node in config.nodes:
        if node.address == "localhost" or is_loopback(node.address):
            fix = f"flurm config set nodes.{node.name}.address ADDRESS"
            click.echo(f"Warning: other hosts cannot reach node {node.name} at {node.address}; run `{fix}`.", err=True)
    if config.embedded_node:
        click.echo(
            "Warning: this controller also runs jobs, so root on any host that joins controls the whole cluster. Give "
            "the commands only to machines whose administrators you trust.",
            err=True,
        )
