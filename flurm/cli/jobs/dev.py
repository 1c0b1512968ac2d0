"""`flurm dev`: start a job that only waits for SSH sessions and Jupyter."""

import contextlib
import os
import time
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.cli.jobs import forward, job_hints
from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.fault_tolerance import has_image
from flurm.client.formatting import format_duration
from flurm.client.options import flag, recent, with_arg
from flurm.client.output.paths import job_streams
from flurm.client.sbatch.request import Script
from flurm.client.tunnels import openssh, targets, websocket
from flurm.config.discovery import has_lab_defaults
from flurm.util.output_errors import INTERRUPTED
from flurm.util.terminal_text import sanitize_text
from protocol import job_options, tunnels, venvs
from protocol.constants import NO_VAL, MessageType
from protocol.container_images import PULL_NOTICE, READY_NOTICE
from protocol.messages import JobDescription, JobInfo, TopJob

DEFAULT_IDLE = "1h"
TOP_INTERVAL_S = 20
"""How often a waiting job is moved to the top again, because the owner's older jobs gain priority sooner."""
_OWN_OPTIONS = (recent(with_arg("idle")), recent(flag("jupyter")), recent(with_arg("port")))
"""Click sees these only before the first job option that has a value."""
_REFUSED_OPTIONS = ("array", "input", "container", "stall_timeout", "heartbeat_file")
_REQUEUE_OPTIONS = ("requeue", "retries", "preemptible", "qos")


@click.command("dev", cls=job_commands.JobCommand, context_settings=job_commands.PASSTHROUGH_SETTINGS)
@config_option
@click.option(
    "--idle",
    default=DEFAULT_IDLE,
    show_default=True,
    metavar="TIME",
    help="End the job after this time without a connection and without CPU or GPU activity. 0 means never.",
)
@click.option("--jupyter", is_flag=True, help="Start Jupyter in the job, print its URL and forward it until Ctrl-C.")
@forward.port_option
@click.argument("words", metavar="", nargs=-1, type=click.UNPROCESSED)
def command(config_path: Path | None, idle: str, jupyter: bool, local_port: int | None, words: tuple[str, ...]) -> int:
    """Start a job to work in with SSH, VS Code or Jupyter.

    The command waits until the job runs, and prints how to connect. The job does not depend on this computer. It ends
    when it has been idle, reaches its time limit or is cancelled.

    \b
    Examples:
      flurm dev --gpus 1
      flurm dev --gpus 1 --time 8h --idle 30m --jupyter
    """
    config_path = job_commands.resolve_config_option(words, config_path, _OWN_OPTIONS)
    with job_commands.connect(config_path) as controller, contextlib.ExitStack() as stack:
        parsed, operands = job_commands.parse_job_args(words, _OWN_OPTIONS)
        given = dict(parsed)
        _check_arguments(given, operands)
        idle_s = _parse_idle(given.get("idle", idle))
        if "port" in given:
            local_port = forward.LOCAL_PORT(given["port"])
        if jupyter or "jupyter" in given:
            listener = stack.enter_context(forward.listen(tunnels.JUPYTER, local_port))
        elif local_port is None:
            listener, key = None, openssh.load_public_key()
        else:
            raise click.UsageError("--port needs --jupyter")
        websocket.require_reachable(gateway := controller.gateway())
        options = [option for option in parsed if option[0] not in ("idle", "jupyter", "port")]
        if given.keys() & {"container_image", "container_name"}:  # Editors keep their files there.
            options.insert(0, ("container_mount_home", None))
        # After a node failure, a requeued job would hold GPUs for nobody, in a directory without the user's files.
        if given.keys().isdisjoint(_REQUEUE_OPTIONS):
            options.insert(0, ("no_requeue", None))
        script = Script(tunnels.dev_script(idle_s), targets.DEV_NAME, [])
        request = job_commands.build_script_job(script, options, words, controller)
        _check_request(request, idle_s)
        job_id = job_commands.submit_job(request, controller)
        try:
            job = _wait_for_start(job_id, request, controller)
            if listener is None:
                websocket.probe(gateway, job_id, tunnels.SSH, key)
            url = forward.describe_url(listener, controller, job_id, tunnels.JUPYTER) if listener else None
        except KeyboardInterrupt:
            job_commands.cancel_job(str(job_id), controller)
            return INTERRUPTED
        except CommandError as error:
            raise _explain_failure(job_id, error, controller) from error
        _print_instructions(job, idle_s, url)
        if listener is not None:
            forward.serve(listener, controller, job_id, tunnels.JUPYTER)
    return 0


def _check_arguments(options: dict[str, str | None], operands: list[str]) -> None:
    if operands:
        raise click.UsageError(f"`flurm dev` takes no command, but got {operands[0]!r}; use `flurm run` or `flurm ssh`")
    if name := next((name for name in (*_REFUSED_OPTIONS, "wait", "parsable", "json") if name in options), None):
        raise click.UsageError(f"`flurm dev` does not take --{name.replace('_', '-')}")


def _parse_idle(text: str | None) -> int:
    try:
        return job_options.parse_minutes_s(text)
    except ValueError as error:
        raise click.UsageError(f"invalid value {text!r} for --idle: {error}") from None


def _check_request(request: JobDescription, idle_s: int) -> None:
    if request.array_inx:
        raise click.UsageError("`flurm dev` cannot start a job array; unset SBATCH_ARRAY_INX")
    if idle_s and request.min_nodes not in (0, 1, NO_VAL):
        raise click.UsageError("--idle measures only one node; add --idle 0 for a job with several")


def _wait_for_start(job_id: int, request: JobDescription, controller: ControllerClient) -> JobInfo:
    for hint in job_hints.after_submission(job_id, request, controller):
        job_commands.print_notice(hint)
    due_s = time.monotonic()

    def move_to_top() -> None:
        """Put the job ahead of its owner's other jobs, or it would wait for the whole of a sweep that fills a quota."""
        nonlocal due_s
        if has_lab_defaults(controller.config) and time.monotonic() >= due_s:
            due_s = time.monotonic() + TOP_INTERVAL_S
            with contextlib.suppress(RpcError):  # The cluster may not allow it, or the job has just started.
                controller.request(MessageType.REQUEST_TOP_JOB, TopJob(job_id_str=str(job_id)))

    job = job_monitor.wait_for_start(str(job_id), controller, job_commands.print_notice, move_to_top)
    if has_image(request):
        _wait_for_setup(job, controller, PULL_NOTICE, READY_NOTICE)
    elif venvs.requested_venv(request.spank_job_env):
        _wait_for_setup(job, controller, "", venvs.READY_NOTICE)
    return job


def _wait_for_setup(job: JobInfo, controller: ControllerClient, prefix: str, ready_notice: str) -> None:
    """Show the job's lines with a prefix until its container or venv is ready. Raises CommandError if it ends."""
    reader = job_monitor.open_output(controller, job_commands.print_notice, job_streams(job)[-1:], follows=True)
    for delay_s in job_monitor.poll_delays():
        job = job_monitor.fetch_with_history(str(job.job_id), controller)[0]
        output = b"".join(chunk for _, chunk in reader.read_new(job, is_last=False)).decode(errors="replace")
        for line in output.splitlines():
            if line.startswith(prefix):
                click.echo(sanitize_text(line), err=True)
        if jobs.is_finished(job):
            raise CommandError(targets.describe_state(job, controller))
        # Without the output, the tunnel itself must do the waiting.
        if ready_notice in output or reader.unreachable_node or (job.std_err or job.std_out) == os.devnull:
            return
        time.sleep(delay_s)


def _explain_failure(job_id: int, error: CommandError, controller: ControllerClient) -> CommandError:
    """Return the error for a job that cannot be reached. The job is cancelled if its node cannot serve it."""
    job = job_monitor.fetch_with_history(str(job_id), controller)[0]
    if jobs.is_finished(job):
        text = targets.describe_state(job, controller)
        with contextlib.suppress(CommandError):  # Its output may give the reason, as on a node with slurmd.
            text += f"; its output ends with: {line}" if (line := _last_output_line(job, controller)) else ""
        return CommandError(text)
    if not isinstance(error, websocket.UnsupportedError):
        return CommandError(f"{error}; job {job_id} was not cancelled, so try `flurm ssh {job_id}`")
    job_commands.cancel_job(str(job_id), controller)
    return error


def _last_output_line(job: JobInfo, controller: ControllerClient) -> str:
    reader = job_monitor.open_output(controller, job_commands.print_notice, ["stdout"])
    output = b"".join(chunk for _, chunk in reader.read_new(job, is_last=False))
    return sanitize_text(output.decode(errors="replace").strip().rpartition("\n")[2][-500:])


def _print_instructions(job: JobInfo, idle_s: int, url: str | None) -> None:
    ending = (
        f", and ends after {format_duration(idle_s)} without activity" if idle_s and jobs.node_count(job) == 1 else ""
    )
    click.echo(f"Job {job.job_id} is running on {job.batch_host}{ending}.")
    rows = {
        "Shell": f"flurm ssh {job.job_id}",
        "VS Code, rsync": f"host {job.job_id}.{openssh.DOMAIN}, after `flurm ssh-config --install`",
        "Jupyter": url or f"flurm forward {job.job_id} {tunnels.JUPYTER}",
        "End it": f"flurm cancel {job.job_id}",
    }
    for label, text in rows.items():
        click.echo(f"  {label + ':':16}{text}")
