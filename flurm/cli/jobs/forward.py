"""`flurm forward`: forward a local port to a port or to Jupyter in a job."""

import asyncio
import socket
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client.connection import ControllerClient
from flurm.client.tunnels import forwarding, targets, websocket
from protocol import tunnels

JUPYTER_PORT, LOCAL_PORT = 8888, click.IntRange(0, 65535)
port_option = click.option(
    "--port",
    "local_port",
    type=LOCAL_PORT,
    metavar="N",
    help=f"The local port (default: the same as in the job, or {JUPYTER_PORT} for Jupyter, if it is free).",
)


@click.command("forward")
@config_option
@port_option
@click.argument("job")
@click.argument("service", metavar="PORT")
def command(config_path: Path | None, local_port: int | None, job: str, service: str) -> None:
    """Forward a port of this computer to localhost:PORT in one of your running jobs, until the job ends.

    JOB is an ID, or the name of your latest such job. If PORT is `jupyter`, Jupyter is started in the job unless it
    runs already, and its URL is printed. Ctrl-C stops forwarding and leaves the job running.

    \b
    Examples:
      flurm forward 12 6006
      flurm forward dev jupyter
    """
    if service == tunnels.SSH or not tunnels.is_service(service):
        raise click.BadParameter(f"expected a number from 1 to 65535 or `jupyter`, not {service!r}", param_hint="PORT")
    with job_commands.connect(config_path) as controller, listen(service, local_port) as listener:
        job_id = targets.find_running_job(job, controller).job_id
        click.echo(describe_url(listener, controller, job_id, service))
        serve(listener, controller, job_id, service)


def listen(service: str, local_port: int | None) -> socket.socket:
    """Open the local port for a service. Raises CommandError."""
    default = JUPYTER_PORT if service == tunnels.JUPYTER else int(service)
    return forwarding.listen(default if local_port is None else local_port, may_differ=local_port is None)


def describe_url(listener: socket.socket, controller: ControllerClient, job_id: int, service: str) -> str:
    """Return the local URL of a service. Jupyter is started for its token. Raises CommandError."""
    url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
    if service != tunnels.JUPYTER:
        return url
    return f"{url}?token={websocket.probe(controller.gateway(), job_id, service).get('token')}"


def serve(listener: socket.socket, controller: ControllerClient, job_id: int, service: str) -> None:
    """Forward until the job ends or the user interrupts."""
    job_commands.print_notice(f"forwarding to job {job_id}; press Ctrl-C to stop")
    try:
        job = asyncio.run(forwarding.forward(listener, controller, job_id, service, job_commands.print_notice))
    except KeyboardInterrupt:
        job_commands.print_notice(f"job {job_id} was not cancelled; `flurm forward {job_id} {service}` reconnects")
    else:
        job_commands.print_notice(targets.describe_state(job, controller))
