"""`flurm cluster`: show and change the Raft membership and leadership of the controllers."""

from pathlib import Path
from typing import Any

import click

from flurm.cli.admin import rotate_keys
from flurm.cli.common import format_table, json_option, read_config
from flurm.cli.control import ask_and_print
from flurm.cli.group import config_option
from protocol import admin_requests as admin

"""Longer than the controller takes to give up on a slow host, so that its error message arrives."""


def _reject_empty_name(ctx: click.Context, param: click.Parameter, name: str | None) -> str | None:
    """Return a controller name argument, or raise BadParameter if it is the empty string."""
    if name == "":
        raise click.BadParameter("expected the name of a controller, found an empty string")
    return name


@click.group(name="cluster")
def command() -> None:
    """Manage the controllers and their Raft leadership.

    Run this command on a controller host as root or as the controller's user.

    \b
    Example:
      flurm cluster status
    """


@command.command()
@config_option
@json_option
def status(config_path: Path | None, as_json: bool) -> None:
    """Show the controllers, the leader and the replication progress.

    \b
    Example:
      flurm cluster status
    """
    ask_and_print(read_config(config_path), admin.GetClusterStatus(), as_json, _format_status)


@command.command()
@config_option
@click.argument("name", callback=_reject_empty_name)
@click.argument("address")
def add(config_path: Path | None, name: str, address: str) -> None:
    """Add the running controller NAME to the cluster.

    ADDRESS is the new controller's host and raft_port. The new controller copies the Raft log and then becomes a voting
    member.

    \b
    Example:
      flurm cluster add ctl4 ctl4.example.org:6816
    """
    ask_and_print(read_config(config_path), admin.AddMember(name, address))


@command.command()
@config_option
@click.argument("name", callback=_reject_empty_name)
def remove(config_path: Path | None, name: str) -> None:
    """Remove the controller NAME from the cluster.

    A host that also runs jobs stays a compute node, and never becomes a controller again. A spare takes its place.

    \b
    Example:
      flurm cluster remove ctl4
    """
    config = read_config(config_path)
    ask_and_print(config, admin.RemoveMember(name))
    if config.host_role is not None:
        click.echo(
            f"The keys on {name} stay valid; run `flurm leave --force` there. If the host is lost or compromised, run "
            "`flurm cluster rotate-keys --ca`.",
            err=True,
        )


@command.command("transfer-leadership")
@config_option
@click.argument("name", required=False, callback=_reject_empty_name)
def transfer_leadership(config_path: Path | None, name: str | None) -> None:
    """Transfer leadership to another controller.

    Without NAME, the leader chooses its successor.

    \b
    Example:
      flurm cluster transfer-leadership ctl2
    """
    ask_and_print(read_config(config_path), admin.TransferLeadership(name))


@command.command("force-election")
@config_option
def force_election(config_path: Path | None) -> None:
    """Make this controller start a leader election, even if there is a leader.

    \b
    Example:
      flurm cluster force-election
    """
    ask_and_print(read_config(config_path), admin.ForceElection())


command.add_command(rotate_keys.command)


def _format_status(status: dict[str, Any]) -> str:
    """Format the Raft leader, term and member table for `flurm cluster status`."""
    leader_text = "there is no leader" if status["leader"] == "none" else f"{status['leader']} is the leader"
    lines = [
        f"{leader_text} in term {status['term']} (reported by {status['asked']}); commit index "
        f"{status['commit_index']}, "
        f"state machine version {status['machine_version']}",
        format_table(status["members"]),
    ]
    return "\n".join(
        lines + [f"{key}: {status[key]}" for key in ("spares", "warning", "repaired", "note") if key in status]
    )
