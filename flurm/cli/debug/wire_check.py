"""`flurm wire check`: decode and encode recorded messages and compare the bytes."""

import json
from pathlib import Path

import click
import msgspec

from flurm.client.wire.check import VERDICTS, RoundTripReport, check_files
from flurm.client.wire.recordings import RecordingError, find_recordings

MAX_PROBLEMS_SHOWN = 50


@click.command(name="check")
@click.argument("paths", nargs=-1, required=True, type=click.Path(exists=True, path_type=Path), metavar="DIR|FILE...")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option("--quiet", "-q", is_flag=True, help="Print only the totals and problems.")
@click.option(
    "--all", "everything", is_flag=True, help=f"Print every problem, not only the first {MAX_PROBLEMS_SHOWN}."
)
def command(paths: tuple[Path, ...], as_json: bool, quiet: bool, everything: bool) -> None:
    """Verify that recorded messages decode and re-encode to the same bytes.

    DIR is searched for recordings (a frames.bin with its meta.json). Any other FILE must contain length-prefixed
    messages. The exit status is 1 if any message differs.

    \b
    Example:
      flurm wire check recording
    """
    try:
        results = check_files(find_recordings(paths))
    except RecordingError as error:
        raise click.ClickException(str(error)) from error
    if as_json:
        click.echo(json.dumps(_json_report(results), indent=2))
    else:
        if not quiet:
            _print_table(results)
        _print_problems(results, everything)
        click.echo(_format_totals(results))
    if not results.is_ok:
        raise click.exceptions.Exit(1)


def _print_table(results: RoundTripReport) -> None:
    """Print the counts of re-encoding outcomes by protocol version and message type."""
    outcomes = [outcome for outcome in VERDICTS if outcome == "exact" or results.totals[outcome]]
    width = max((len(message) for _, message in results.counts), default=7)
    click.echo(f"{'version':8}{'message':{width}}{'frames':>8}" + "".join(f"{outcome:>11}" for outcome in outcomes))
    for (version, message), counts in sorted(results.counts.items()):
        cells = "".join(f"{counts[outcome]:>11}" for outcome in outcomes)
        click.echo(f"{version:8}{message:{width}}{counts.total():>8}{cells}")
    versions = sorted({version for version, _ in results.counts})
    for version in versions:
        version_counts = [counts for (row_version, _), counts in results.counts.items() if row_version == version]
        cells = "".join(f"{sum(counts[outcome] for counts in version_counts):>11}" for outcome in outcomes)
        click.echo(f"{version:8}{'all':{width}}{sum(counts.total() for counts in version_counts):>8}{cells}")


def _print_problems(results: RoundTripReport, show_all: bool) -> None:
    """Print the problems that `flurm wire check` found, only the first ones unless `show_all`."""
    shown = results.problems if show_all else results.problems[:MAX_PROBLEMS_SHOWN]
    for problem in shown:
        click.echo(problem.text())
    if len(shown) < len(results.problems):
        click.echo(f"... {len(results.problems) - len(shown)} more problems (--all shows them)")


def _format_totals(results: RoundTripReport) -> str:
    """Format the number of messages that `flurm wire check` read, and of each outcome, as one line."""
    totals = results.totals
    parts = [f"{name} {totals[name]}" for name in ("frames", "exact")]
    parts += [f"{name} {totals[name]}" for name in (*VERDICTS[1:], "raw") if totals[name]]
    return " ".join(parts)


def _json_report(results: RoundTripReport) -> dict[str, object]:
    """Build the object that `flurm wire check --json` prints."""
    rows = [
        {"version": version, "message": message, "frames": counts.total(), **{item: counts[item] for item in VERDICTS}}
        for (version, message), counts in sorted(results.counts.items())
    ]
    return {**results.totals, "messages": rows, "problems": [msgspec.structs.asdict(item) for item in results.problems]}
