"""`flurm results`: show the parameters, state and metrics of each task of a job."""

import json
from pathlib import Path

import click

from flurm.cli import job_commands
from flurm.cli.common import json_option
from flurm.cli.group import config_option
from flurm.client.named_jobs import find_job
from flurm.client.sweeps.metrics import Value
from flurm.client.sweeps.results import ResultTable, fetch_results, format_value
from flurm.util.safe_csv import format_csv
from flurm.util.terminal_text import align_columns, sanitize_text


@click.command("results")
@config_option
@json_option
@click.option("--csv", "as_csv", is_flag=True, help="Print CSV that is safe to open in a spreadsheet.")
@click.option("--sort", metavar="COLUMN", default="task", help="Sort by this column. Rows without a value come last.")
@click.option("--reverse", is_flag=True, help="Put the highest value first.")
@click.argument("name", metavar="JOB")
def command(config_path: Path | None, as_json: bool, as_csv: bool, sort: str, reverse: bool, name: str) -> None:
    """Show each task's parameters, its state and its metrics, also while tasks run.

    A task writes a JSON object to metrics.json in its working directory, or appends one to metrics.jsonl for each step,
    of which the last values are shown. It needs a snapshot (--sync), which `flurm sweep` gives it. A missing or broken
    file is noted in its row.

    \b
    Examples:
      flurm results 12 --sort loss
      flurm results 12 --csv > results.csv
    """
    if as_json and as_csv:
        raise click.UsageError("give only one of --json and --csv")
    with job_commands.connect(config_path) as controller:
        table = fetch_results(find_job(name, controller), controller).sorted_by(sort, descending=reverse)
    for note in table.notes:
        job_commands.print_notice(note)
    if as_json:
        click.echo(json.dumps([row._asdict() for row in table.tasks], indent=2))
    elif as_csv:
        click.echo(format_csv([table.columns, *map(table.cells, table.tasks)]), nl=False)
    else:
        click.echo(_format_table(table))


def _format_table(table: ResultTable) -> str:
    rows: list[list[Value]] = [[name.upper() for name in table.columns], *map(table.cells, table.tasks)]
    has_notes = any(row.note for row in table.tasks)
    cells = [[*map(format_value, row[:-1]), sanitize_text(str(row[-1]))] for row in rows]
    return align_columns(cells if has_notes else [row[:-1] for row in cells])
