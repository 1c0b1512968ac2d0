"""`flurm ssh`: open a shell or run a command in a job."""

import asyncio
import os
import shutil
import signal
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.client.tunnels import openssh, targets, websocket
from protocol import tunnels


@click.command("ssh", context_settings={"allow_interspersed_args": False})
@config_option
@click.option("-t", "--tty", is_flag=True, help="Give COMMAND a terminal, as for tmux or an editor.")
@click.option("--stdio", is_flag=True, hidden=True)
@click.argument("job")
@click.argument("words", metavar="[COMMAND]...", nargs=-1, type=click.UNPROCESSED)
def command(config_path: Path | None, tty: bool, stdio: bool, job: str, words: tuple[str, ...]) -> None:
    """Open a shell or run a command in one of your running jobs.

    JOB is an ID, or the name of your latest such job. The session runs on the job's first node, with the job's limits,
    GPUs, environment and working directory. As with ssh, the shell there interprets COMMAND. For other options of ssh,
    and for scp, rsync and VS Code, see `flurm ssh-config`.

    \b
    Examples:
      flurm ssh 12
      flurm ssh dev nvidia-smi
      flurm ssh -t dev tmux
    """
    with job_commands.connect(config_path) as controller:
        if stdio:  # This is the ProxyCommand, and JOB is a host name such as 12.flurm.
            if not openssh.HOST_NAME.fullmatch(job):
                raise click.UsageError(f"{job!r} is not a host name")
            record = targets.find_running_job(job.rpartition(".")[0] or job, controller)
            asyncio.run(openssh.proxy_stdio(controller.gateway(), record.job_id, job))
            return
        if (ssh := shutil.which("ssh")) is None:
            raise click.ClickException("ssh was not found; install OpenSSH's client (the package openssh-client)")
        record = targets.find_running_job(job, controller)
        # ssh would follow the proxy's explanation of a failure with a misleading one of its own.
        greeting = websocket.probe(controller.gateway(), record.job_id, tunnels.SSH, openssh.load_public_key())
        if (problem := greeting.get("terminal_problem")) and (tty or not words) and os.isatty(0):
            raise click.ClickException(f"{problem}; commands without a terminal work")
        options = openssh.client_options(controller) | {"LogLevel": "ERROR", "ControlPath": "none"}
    host = f"{record.job_id}.{openssh.DOMAIN}"
    arguments = [f"-o{name}={value}" for name, value in (options | {"HostName": host}).items()]
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    tty_options = ["-t"] if tty else []
    os.execv(ssh, [ssh, *arguments, *tty_options, "--", host, *words[words[:1] == ("--",) :]])  # noqa: S606
