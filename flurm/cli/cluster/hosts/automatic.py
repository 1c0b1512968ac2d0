"""The steps of `flurm join` and `flurm leave` that wait for the leader to place the voters."""

import time

import click

from flurm.app.spare_host import mark_spare
from flurm.cli.cluster.hosts import requests
from flurm.cli.cluster.hosts.service import POLL_S, Service
from flurm.cli.control import ask
from flurm.client import tolerance
from flurm.config import Config, load
from flurm.config.directories import is_spare
from flurm.controller.join.automatic_hosts import administer, ask_assignment
from flurm.controller.join.client import JoinError, JoinRejectedError
from protocol import admin_requests as admin

PLACEMENT_TIMEOUT_S, PLACEMENT_POLL_S, REGISTRATION_TIMEOUT_S = 240.0, 0.5, 60.0


def is_enrolled(config: Config) -> bool:
    """Return whether this automatic host has a credential that the cluster does not reject."""
    try:
        administer(config, admin.GetStatus.call_name(), b"{}", admin.GetStatus.time_limit_s)
    except (JoinError, OSError) as error:
        return not isinstance(error, JoinRejectedError)
    return True


def await_placement(service: Service) -> None:
    """Offer a host that has joined as a voter, and wait until the controllers that it makes possible are running."""
    if is_spare(state_dir := service.config.state_dir):
        mark_spare(state_dir)  # This ends the pause that let a failed join withdraw without a membership change.
    deadline_s = time.monotonic() + PLACEMENT_TIMEOUT_S
    while problem := _find_placement_obstacle(load(service.config.source)):
        if time.monotonic() > deadline_s:
            click.echo(f"Warning: {problem}; see `flurm cluster status`.", err=True)
            return
        time.sleep(PLACEMENT_POLL_S)


def _find_placement_obstacle(config: Config) -> str | None:
    try:
        assignment = ask_assignment(config, offers_itself=is_spare(config.state_dir))
    except JoinError as error:
        return str(error)
    if assignment.is_changing or assignment.is_needed == is_spare(config.state_dir):
        return "the controllers are still being placed"
    return requests.find_controller_obstacle(config)


def print_placement(config: Config) -> None:
    """Say where the controllers run, and how many machines may fail."""
    if result := tolerance.fetch(requests.connect(load(config.source))):
        click.echo(f"Controllers: {', '.join(result['voters'])}")
        click.echo(f"Failover: {tolerance.describe(result)}.")


def retire(config: Config) -> None:
    """Give up this host's vote, and wait until it runs only its node daemon. Raises ClickException or RpcError."""
    was_spare, started_s = is_spare(config.state_dir), _node_start_s(config)
    ask(config, admin.RetireHost(config.member_name))
    if was_spare:
        return
    click.echo(f"Waiting for the other hosts to take over from the controller on {config.member_name}.")
    while not is_spare(config.state_dir):
        time.sleep(POLL_S)
    # The spare's flurmd must have registered, or it would recreate the node after its deletion.
    deadline_s = time.monotonic() + REGISTRATION_TIMEOUT_S
    while _node_start_s(load(config.source)) == started_s and time.monotonic() < deadline_s:
        time.sleep(POLL_S)


def _node_start_s(config: Config) -> int | None:
    return node.slurmd_start_time if (node := requests.find_node(config)) else None
