"""`flurm cluster rotate-keys`: replace the keys of a joined cluster while its jobs keep running."""

import time
from pathlib import Path
from typing import Any

import click

from flurm.cli.common import format_table, read_config
from flurm.cli.control import ask
from flurm.cli.group import config_option
from protocol import admin_requests as admin

POLL_S = 0.5
_ENROL = "run `flurm nodes token create --role ROLE` here, and `flurm join TOKEN` on the host"


@click.command(name="rotate-keys")
@config_option
@click.option("--exclude", metavar="NAME", multiple=True, help="Shut out this node or login host. Can be repeated.")
@click.option("--ca", is_flag=True, help="Also replace the certificate authority, whose key every controller holds.")
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
def command(config_path: Path | None, exclude: tuple[str, ...], ca: bool, yes: bool) -> None:
    """Replace the MUNGE and JWT keys on all hosts of a joined cluster.

    Running jobs continue. All user tokens, web and laptop logins and join tokens end, and root's pending jobs and
    crontabs are held. Hosts that are excluded, offline or not enrolled do not get the keys, and are listed.

    \b
    Example:
      flurm cluster rotate-keys --exclude node3
    """
    config = read_config(config_path)
    plan = ask(config, admin.PlanKeyRotation(exclude))
    click.echo(f"These hosts get the new keys if they are online:\n{_format_hosts(plan['hosts'])}")
    if names := ", ".join(plan["not_enrolled"]):
        click.echo(f"These nodes have no credential and will be cut off: {names}. To enrol one first, {_ENROL}.")
    if running := [str(job["job"]) for job in plan["root_jobs"] if job["state"] in ("RUNNING", "SUSPENDED")]:
        click.echo(f"These running jobs of root can read the new keys: {', '.join(running)}. Cancel any unknown one.")
    if config.remote_access:
        click.echo("All laptop logins and their tunnels end. Each user must run `flurm login --laptop` again.")
    if not yes:
        click.confirm("Replace the keys?", abort=True)
    ask(config, admin.RotateKeys([host["fingerprint"] for host in plan["hosts"]], ca))
    click.echo("Waiting for the hosts to fetch the keys and switch to them.")
    while (status := ask(config, admin.GetKeyStatus()))["is_running"]:
        time.sleep(POLL_S)
    ask(config, admin.HoldRootJobs())  # The old key was valid until now.
    if jobs := ask(config, admin.ListRootJobs()):
        click.echo(f"Root's jobs and crontab entries:\n{format_table(jobs)}")
        click.echo(
            "Review each with `scontrol write batch_script JOB -`, then run `scontrol release JOB` or `scancel JOB`."
        )
    if status["missed"]:
        click.echo(f"These hosts were offline and have no valid keys:\n{_format_hosts(status['missed'])}")
    if status["missed"] or plan["not_enrolled"]:
        click.echo(f"To enrol a host that has no valid keys, {_ENROL}.")
    if status["other_key"] or not status["is_installed"]:
        raise click.ClickException("not all controllers have installed the new keys; their logs give the reason")
    click.echo(f"The MUNGE and JWT keys{' and the CA' if ca else ''} were replaced.")


def _format_hosts(hosts: list[dict[str, Any]]) -> str:
    return format_table([{key: value for key, value in host.items() if key != "fingerprint"} for host in hosts])
