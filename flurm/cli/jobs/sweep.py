"""`flurm sweep`: submit a command once for each combination of parameters, as one job array."""

import json
import re
import shlex
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.group import config_option
from flurm.cli.jobs import job_hints
from flurm.client.options import ParsedOptions, flag, recent, with_arg
from flurm.client.sweeps import csv_rows, script
from flurm.client.sweeps.parameters import Sweep, build_sweep, parse_grid
from flurm.util.terminal_text import sanitize_text

_OWN_OPTIONS = tuple(map(recent, (with_arg("grid"), with_arg("csv"), with_arg("max_running"), flag("dry_run"))))
_OWN_NAMES = {"parsable", "json", *(option.dest for option in _OWN_OPTIONS)}


@click.command("sweep", cls=job_commands.SelfParsingCommand, context_settings=job_commands.PASSTHROUGH_SETTINGS)
@config_option
@click.option("--grid", metavar="NAME=A,B", expose_value=False, help="A parameter and its values. May be repeated.")
@click.option("--csv", metavar="FILE", expose_value=False, help="A task for each row; the header names the parameters.")
@click.option("--max-running", metavar="N", expose_value=False, help="Run at most N tasks at once.")
@click.option("--dry-run", is_flag=True, expose_value=False, help="Print each task's command, and submit nothing.")
@click.option("--parsable", is_flag=True, expose_value=False, help="Print only the job ID.")
@click.option("--json", is_flag=True, expose_value=False, help="Print JSON.")
@click.argument("words", metavar="COMMAND...", nargs=-1, type=click.UNPROCESSED)
def command(config_path: Path | None, words: tuple[str, ...]) -> None:
    """Submit COMMAND once for each combination of parameters, as one job array.

    {NAME} in COMMAND is replaced by the task's value, which is never read as shell syntax. Each task runs in its own
    snapshot of the current directory, unless you pass --no-sync or the cluster has a slurm.conf. `flurm results` shows
    the tasks' parameters and metrics.

    Commas within brackets do not split a value, as in `--grid layers=[8,8],[16,16]`. To try a flag and its absence,
    add an empty value, as in `--grid amp=--amp,`.

    \b
    Examples:
      flurm sweep --gpus 0.25 --grid lr=1e-3,3e-4 --grid seed=1,2,3 python train.py --lr {lr} --seed {seed}
      flurm sweep --csv runs.csv --max-running 4 python train.py --model {model}
    """
    config_path = job_commands.resolve_config_option(words, config_path, _OWN_OPTIONS)
    with job_commands.as_click_errors():
        options, template = job_commands.parse_job_args(words, _OWN_OPTIONS)
        job_commands.check_command(words, options, template)
        sweep, max_running = _read_sweep(options, template), _parse_max_running(options)
        batch_script = script.build_script(sweep, template, is_shell_line=len(template) == 1)
    if "dry_run" in dict(options):
        _print_commands(sweep, template, as_json="json" in dict(options))
        return
    with job_commands.connect(config_path) as controller:
        job_options = [option for option in options if option[0] not in _OWN_NAMES]
        job_options = script.with_sweep_options(job_options, sweep, max_running, controller, job_commands.print_notice)
        request = job_commands.build_script_job(batch_script, job_options, words, controller)
        job_id = job_commands.submit_job(request, controller)
        if job_commands.print_for_programs(dict(options), job_id, tasks=sweep.size):
            return
        click.echo(f"Submitted job {job_id} with tasks 1 to {sweep.size}; see `flurm results {job_id}`")
        for hint in job_hints.after_submission(job_id, request, controller):
            job_commands.print_notice(hint)


def _read_sweep(options: ParsedOptions, template: list[str]) -> Sweep:
    grids = [parse_grid(value or "") for name, value in options if name == "grid"]
    paths = [Path(value or "").expanduser() for name, value in options if name == "csv"]
    if not (grids or paths) or paths[1:]:
        raise click.UsageError("give the parameters before the command, with --grid NAME=A,B or one --csv FILE")
    needed = [name for name in script.names_in(template) if name not in Sweep(grids).names]
    sweep = build_sweep([*(csv_rows.read_axis(path, needed) for path in paths), *grids])
    if paths and (labels := [name for name in sweep.axes[0].names if name not in script.names_in(template, [name])]):
        job_commands.print_notice(f"the command does not use these columns: {sanitize_text(', '.join(labels))}")
    return sweep


def _parse_max_running(options: ParsedOptions) -> int | None:
    if (text := dict(options).get("max_running")) is not None and not re.fullmatch("[1-9][0-9]{0,8}", text):
        raise click.UsageError(f"--max-running takes a positive whole number, not {text!r}")
    return int(text) if text else None


def _format_command(sweep: Sweep, task: int, template: list[str]) -> str:
    values = sweep.parameters_of(task)
    if template[1:]:
        kept = [word for word in template if not (word[:1] + word[-1:] == "{}" and values.get(word[1:-1]) == "")]
        return shlex.join(script.fill_in(kept, values, values.__getitem__))
    quoted = {name: value and shlex.quote(value) for name, value in values.items()}
    return script.fill_in(template, quoted, quoted.__getitem__)[0]


def _print_commands(sweep: Sweep, template: list[str], *, as_json: bool) -> None:
    commands = ((task, _format_command(sweep, task, template)) for task in range(1, sweep.size + 1))
    if as_json:
        click.echo(json.dumps([{"task": task, "command": line} for task, line in commands], indent=2))
        return
    for task, line in commands:
        click.echo(f"{task}: {sanitize_text(line)}")
