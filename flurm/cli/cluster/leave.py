"""`flurm leave`: drain this host, remove it from its cluster and delete its keys."""

import contextlib
import time
from collections.abc import Callable
from pathlib import Path

import click
import tomlkit
from msgspec.structs import replace

from flurm.cli.cluster.hosts import automatic, files, preparation, requests
from flurm.cli.cluster.hosts.service import Service
from flurm.cli.control import ask
from flurm.client.errors import RpcError
from flurm.config import Config, ConfigError, load
from flurm.config.directories import is_spare
from flurm.config.managed.editing import unset_key
from flurm.controller.join.tokens import CONTROLLER, NODE
from flurm.storage.files import write_atomically
from flurm.util.deferred_signals import defer_signals
from protocol import admin_requests as admin

POLL_S = 1.0


@click.command(name="leave")
@files.host_config_option
@click.option("--node-only", is_flag=True, help="On a controller that also runs jobs, remove only its compute node.")
@click.option("--force", is_flag=True, help="Only stop the daemon and delete the keys, without contacting the cluster.")
def command(config_path: Path | None, node_only: bool, force: bool) -> None:
    """Drain this host and remove it from its cluster.

    A compute node first waits for its jobs to end, and a controller gives up its Raft membership to a spare, if any.
    The command then stops the daemon, removes its systemd unit, undoes the changes of `flurm prepare-host`, and deletes
    the keys and the configuration. Run it as root.

    \b
    Example:
      flurm leave
    """
    with files.changing_host(config_path) as (path, config):
        if config.host_role is None:
            click.echo("This host was not set up with `flurm init` or `flurm join`, so there is nothing to remove.")
            return
        if node_only:
            if force or not config.embedded_node or is_spare(config.state_dir):
                raise click.UsageError("--node-only needs a controller that also runs jobs, and excludes --force")
            _remove_embedded_node(path, config)
            return
        if not force:
            _leave_cluster(config)
        with defer_signals():
            Service(config).remove()
            if config.embedded_node:  # Its daemon can outlive the controller.
                Service(replace(config, host_role=NODE)).stop()
            preparation.undo(config)
            archive = files.remove_membership(path, config)
    click.echo(f"This host has left cluster {config.cluster_name}.")
    if archive is not None:
        click.echo(f"Its copy of the cluster state is in {archive}, which you can delete.")
    if force and config.host_role == CONTROLLER:
        click.echo(f"If other controllers remain, run `flurm cluster remove {config.member_name}` on one of them.")
    if force and (config.host_role == NODE or config.embedded_node):
        click.echo(f"Run `flurm scontrol delete nodename={config.slurmd.node_name}` on a host of the cluster.")


def _leave_cluster(config: Config) -> None:
    try:
        if config.is_automatic_host:
            if not is_spare(config.state_dir):
                requests.is_member(config)  # This fails unless the controller runs, without which no handover ends.
            _leave_as_automatic_host(config)
            return
        voters = requests.list_voters(config) if config.host_role == CONTROLLER else []
        if voters == [config.member_name]:
            raise click.ClickException("this is the only controller, so the cluster would end with it")
        if config.host_role == NODE or config.embedded_node:
            _remove_node(config)
        if voters and requests.is_member(config):
            ask(config, admin.RemoveMember(config.member_name))
            requests.warn_about_two_controllers(len(voters) - 1)
        if config.host_role == NODE or config.embedded_node:
            Service(config).remove()
            requests.delete_node(config)  # A reconfiguration may have made its daemon register again.
    except (RpcError, click.ClickException) as error:
        raise click.ClickException(f"{error}. To clean up only this host, use --force") from error


def _leave_as_automatic_host(config: Config) -> None:
    if is_enrolled := not is_spare(config.state_dir) or automatic.is_enrolled(config):
        ask(config, admin.RetireHost(config.member_name, dry_run=True))
        # The node is deleted only after the handover, because it would register again and take new jobs.
        _drain_node(config, lambda: requests.is_node_idle(config))
        automatic.retire(config)
        config = load(config.source)  # The controllers have changed.
    _remove_node(config)
    if is_enrolled:  # Otherwise `flurm cluster remove` has done this.
        ask(config, admin.RemoveMember(config.member_name))
    Service(config).remove()
    requests.delete_node(config)  # A reconfiguration may have made its daemon register again.


def _drain_node(config: Config, is_done: Callable[[], bool]) -> None:
    name = config.slurmd.node_name
    if requests.find_node(config) is not None:
        requests.drain_node(config)
    if not is_done():
        click.echo(f"{name} is draining; waiting for its jobs to end. `flurm scancel --nodelist={name}` cancels them.")
        while not is_done():
            time.sleep(POLL_S)


def _remove_node(config: Config) -> None:
    name = config.slurmd.node_name
    _drain_node(config, lambda: requests.delete_node(config))
    if config.node(name) is None:
        return
    if config.host_role == CONTROLLER:
        with contextlib.suppress(ConfigError, click.ClickException):  # For example, a partition still names the node.
            current = ask(config, admin.GetConfig())
            text = unset_key(current["text"], f"nodes.{name}")
            ask(config, admin.ChangeConfig(text, current["revision"], f"{name} left"))
            return
    click.echo(f"Warning: the configuration still declares {name}; remove it with `flurm config edit`.", err=True)


def _remove_embedded_node(path: Path, config: Config) -> None:
    _remove_node(config)
    document = tomlkit.parse(path.read_text())
    document.setdefault("flurm", {})["embedded_node"] = False
    with defer_signals():
        write_atomically(path, [tomlkit.dumps(document).encode()], path.stat().st_mode & 0o777)
        service = Service(load(path))
        service.remove()
        service.start()
    service.wait_until_ready(lambda: requests.find_obstacle(service.config))
    requests.delete_node(service.config)  # A reconfiguration may have made its daemon register again.
    click.echo(f"{config.member_name} is still a controller, but no longer runs jobs.")
