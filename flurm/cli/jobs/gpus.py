"""`flurm gpus`: list the GPUs with their jobs and their measured use."""

import json
import sys
import time
from pathlib import Path

import click
import msgspec

from flurm.cli import job_commands
from flurm.cli.common import SECONDS, format_table, json_option
from flurm.cli.group import config_option
from flurm.client import caller
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.extensions import ask
from flurm.client.formatting import format_duration
from protocol.errno import Errno
from protocol.extensions import ListGpus
from protocol.gpu_samples import GpuInfo, total_by_model


@click.command("gpus")
@config_option
@json_option
@click.option("--watch", is_flag=True, help="Keep refreshing until interrupted. With --json, print one line each time.")
@click.option("--interval", type=SECONDS, default=2.0, show_default=True, help="Refresh interval, in seconds.")
def command(config_path: Path | None, as_json: bool, watch: bool, interval: float) -> None:
    """List the GPUs with their jobs, users and measured use, and the totals by model.

    A GPU is free, allocated to a job, occupied by a process outside FLURM or by the memory of an ended job, reserved,
    or unavailable because its node is down or drained. The totals count a reserved one as unavailable. IDLE is the time
    for which its utilization has been 0%. A value that was not measured is shown as "-".

    \b
    Examples:
      flurm gpus
      flurm gpus --watch
    """
    if watch:
        caller.prepare_long_wait()
    with job_commands.connect(config_path) as controller:
        while True:
            try:
                gpus = _fetch_gpus(controller)
            except RpcError as error:
                if not watch:
                    raise
                job_commands.print_notice(f"{error.message or error}; trying again")
            else:
                _print_gpus(gpus, as_json=as_json, watch=watch)
            if not watch:
                return
            time.sleep(interval)


def _fetch_gpus(controller: ControllerClient) -> list[GpuInfo]:
    """Return the visible GPUs. Raises RpcError if trying again may help, and otherwise ClickException."""
    try:
        return ask(controller.request, ListGpus())
    except CommandError as error:
        advice = "`flurm sinfo -O NodeHost,Gres,GresUsed` lists the GPUs"
        raise click.ClickException(f"{error}. {advice}") from error
    except RpcError as error:
        if error.is_transient:
            raise
        if error.number == Errno.ESLURM_ACCESS_DENIED:
            raise click.ClickException(
                "access denied; with PrivateData=nodes, only operators can list the GPUs"
            ) from error
        raise click.ClickException(f"cannot list the GPUs: {error}") from error


def _print_gpus(gpus: list[GpuInfo], *, as_json: bool, watch: bool) -> None:
    if as_json:
        document = msgspec.to_builtins({"gpus": gpus, "models": total_by_model(gpus)})
        click.echo(json.dumps(document, indent=None if watch else 2))
        return
    if watch:
        click.clear()
    separator = "\n" if watch and not sys.stdout.isatty() else ""
    click.echo(format_gpus(gpus, int(time.time())) + separator)


def format_gpus(gpus: list[GpuInfo], now_s: int) -> str:
    """Format the table of devices and the table of models."""
    if not gpus:
        return "No node has a GPU. On a node, `flurm nodes detect` shows what FLURM finds there."
    notes = [_format_note(gpu, now_s) for gpu in gpus]
    devices = [
        {
            "node": gpu.node,
            "gpu": gpu.index,
            "model": gpu.model,
            "state": gpu.label,
            "job": ",".join(f"{job.job}({job.fraction:g})" if job.fraction else job.job for job in gpu.jobs),
            "user": ",".join(dict.fromkeys(each.user for each in gpu.jobs or gpu.outside if each.user)),
            "util": _format_percent(gpu.utilization_percent),
            "memory": _format_memory(gpu),
            "idle": format_duration(gpu.idle_s) if gpu.idle_s else None,
        }
        | ({"note": note} if any(notes) else {})
        for gpu, note in zip(gpus, notes, strict=True)
    ]
    models = [msgspec.structs.asdict(total) for total in total_by_model(gpus)]
    for row in models:
        row["util"] = _format_percent(row.pop("utilization_percent"))
    return f"{format_table(devices)}\n\n{format_table(models)}"


def _format_percent(percent: int | None) -> str | None:
    return None if percent is None else f"{percent}%"


def _format_memory(gpu: GpuInfo) -> str | None:
    if gpu.memory_used_mib is None or gpu.memory_total_mib is None:
        return None
    return f"{gpu.memory_used_mib / 1024:.1f}/{gpu.memory_total_mib / 1024:.0f}G"


def _format_note(gpu: GpuInfo, now_s: int) -> str:
    notes = [f"idle job ends in {format_duration(max(0, job.ends_s - now_s))}" for job in gpu.jobs if job.ends_s]
    if gpu.outside:
        notes.append(f"outside FLURM: {', '.join(dict.fromkeys(map(str, gpu.outside)))}")
    if gpu.unreleased_mib:
        notes.append(f"the driver has not released {gpu.unreleased_mib:,} MiB of an ended job")
    return "; ".join(notes)
