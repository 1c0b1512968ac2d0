"""`flurm wire check`: decode and encode recorded messages and compare the bytes."""

from __future__ import annotations

import json
from pathlib import Path

import click
import msgspec

from flurm.client.wire.check import VERDICTS, Tally, check_files
from flurm.client.wire.recordings import RecordingError, find

SHOWN_PROBLEMS = 50


@click.command(name="check")
@click.argument("paths", nargs=-1, required=True, type=click.Path(exists=True, path_type=Path), metavar="DIR|FILE...")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option("--quiet", "-q", is_flag=True, help="Print only the totals and problems.")
@click.option("--all", "everything", is_flag=True, help=f"Print every problem, not only the first {SHOWN_PROBLEMS}.")
def command(paths: tuple[Path, ...], as_json: bool, quiet: bool, everything: bool) -> None:
    """Verify that recorded messages decode and re-encode to the same bytes.

    DIR is searched for recordings (a frames.bin with its meta.json). Any other FILE must contain length-prefixed
    messages. The exit status is 1 if any message differs.

    \b
    Example:
      flurm wire check recording
    """
    try:
        tally = check_files(find(paths))
    except RecordingError as error:
        raise click.ClickException(str(error)) from error
    if as_json:
        click.echo(json.dumps(_plain(tally), indent=2))
    else:
        if not quiet:
            _print_table(tally)
        _print_problems(tally, everything)
        click.echo(_totals(tally))
    if not tally.good:
        raise click.exceptions.Exit(1)


def _print_table(tally: Tally) -> None:
    shown = [verdict for verdict in VERDICTS if verdict == "exact" or tally.totals[verdict]]
    width = max((len(message) for _, message in tally.counts), default=7)
    click.echo(f"{'version':8}{'message':{width}}{'frames':>8}" + "".join(f"{verdict:>11}" for verdict in shown))
    for (version, message), counts in sorted(tally.counts.items()):
        figures = "".join(f"{counts[verdict]:>11}" for verdict in shown)
        click.echo(f"{version:8}{message:{width}}{counts.total():>8}{figures}")
    versions = sorted({version for version, _ in tally.counts})
    for version in versions:
        mine = [counts for (one, _), counts in tally.counts.items() if one == version]
        figures = "".join(f"{sum(counts[verdict] for counts in mine):>11}" for verdict in shown)
        click.echo(f"{version:8}{'all':{width}}{sum(counts.total() for counts in mine):>8}{figures}")


def _print_problems(tally: Tally, everything: bool) -> None:
    shown = tally.problems if everything else tally.problems[:SHOWN_PROBLEMS]
    for problem in shown:
        click.echo(problem.text())
    if len(shown) < len(tally.problems):
        click.echo(f"... {len(tally.problems) - len(shown)} more problems (--all shows them)")


def _totals(tally: Tally) -> str:
    totals = tally.totals
    parts = [f"{name} {totals[name]}" for name in ("frames", "exact")]
    parts += [f"{name} {totals[name]}" for name in (*VERDICTS[1:], "raw") if totals[name]]
    return " ".join(parts)


def _plain(tally: Tally) -> dict:
    rows = [
        {"version": version, "message": message, "frames": counts.total(), **{one: counts[one] for one in VERDICTS}}
        for (version, message), counts in sorted(tally.counts.items())
    ]
    return {**tally.totals, "messages": rows, "problems": [msgspec.structs.asdict(one) for one in tally.problems]}
