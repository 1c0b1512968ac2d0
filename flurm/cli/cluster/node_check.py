"""`flurm nodes check`: run the built-in health checks on this host."""

import socket
from pathlib import Path

import click

from flurm.cli.group import config_option


@click.command(name="check")
@config_option
@click.option("-N", "--node-name", envvar="SLURMD_NODENAME", help="Name of this node (default: the host name).")
@click.option("--report", is_flag=True, help="Send the result to the controller, which drains or returns the node.")
def command(config_path: Path | None, node_name: str | None, report: bool) -> None:
    """Check this node's mounts, disk space and GPUs.

    The controller's configuration selects the checks. The command prints each problem, and exits with status 1 if there
    is any. Run it as root or SlurmUser. With --report, it serves as slurmd's HealthCheckProgram.

    \b
    Example:
      flurm nodes check
    """
    from flurm.cli.job_commands import connect
    from flurm.client.extensions import ask
    from flurm.node.health_checks import HealthCheckRunner
    from protocol.node_health import HealthReport

    name = node_name or socket.gethostname().partition(".")[0]
    with connect(config_path) as controller:
        if (checks := ask(controller.request, HealthReport(name))) is None:
            raise click.ClickException("the controller does not support the built-in health checks")
        problems = HealthCheckRunner().run(checks)
        click.echo("\n".join(problems) or f"{name} passed its health checks")
        if report:
            ask(controller.request, HealthReport(name, problems, checks.is_in_service))
    if problems:
        raise click.exceptions.Exit(1)
