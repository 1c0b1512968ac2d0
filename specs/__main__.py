"""The `python -m specs` command, which checks the specifications with TLC and prints state counts.

The exit status is 0 if every selected model holds, every selected mutant violates its expected property and every
recorded trace is accepted. It is 1 otherwise, and 2 if TLC cannot run.
"""

import argparse
import resource
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec

from specs import simulator_runs, tlc, traces
from specs.models import MODELS, MUTANTS, Model

_TIMEOUT_S = {"default": 900.0, "mutant": 300.0, "large": None}


class CheckResult(msgspec.Struct, frozen=True):
    """The table row for one run of the TLA+ model checker, TLC.

    `runs` is the number of simulator traces checked, or 1 for a model. `verdict` is the outcome as text, such as
    "holds". `failure` is empty if the result was as expected.
    """

    group: str
    title: str
    runs: int
    result: tlc.Result
    verdict: str
    failure: str = ""


def main(arguments: list[str] | None = None) -> int:
    """Check the TLA+ specifications selected on the command line, and return the exit status.

    The results are printed as a table.
    """
    parser = argparse.ArgumentParser(
        prog="python -m specs", description="Check the TLA+ specifications with the TLC model checker."
    )
    parser.add_argument(
        "specs", nargs="*", metavar="SPEC", help="check only the specs or models whose name contains SPEC"
    )
    parser.add_argument("--model", choices=("default", "large"), default="default", help="size of the models to check")
    parser.add_argument(
        "--mutants", action="store_true", help="check only the models with deliberate bugs; TLC must detect each bug"
    )
    parser.add_argument(
        "--all", action="store_true", help="check the models, the deliberate bugs and recorded simulator traces"
    )
    parser.add_argument("--workers", type=int, default=1, help="number of TLC worker threads (default: 1)")
    parser.add_argument(
        "--keep", type=Path, metavar="DIR", help="save the configuration and output of each TLC run in DIR"
    )
    options = parser.parse_args(arguments)
    sizes = {"mutant"} if options.mutants else {options.model, *(["mutant"] if options.all else [])}
    selected = [
        model
        for model in (*MODELS, *MUTANTS)
        if model.size in sizes
        if not options.specs or any(pattern.lower() in model.title.lower() for pattern in options.specs)
    ]
    if not selected:
        parser.error("no spec or model matches the given name")
    try:
        tlc.find()
    except tlc.TlcNotFoundError as error:
        print(error, file=sys.stderr)
        return 2
    return 0 if _check_all(selected, options.workers, options.keep, with_traces=options.all) else 1


def check_model(model: Model, workers: int = 1) -> tlc.Result:
    """Run the TLA+ model checker on one model, with the timeout for its size."""
    return tlc.run(
        model.spec,
        model.render_config(),
        properties=model.liveness,
        workers=workers,
        timeout_s=_TIMEOUT_S[model.size],
    )


def is_as_expected(model: Model, result: tlc.Result) -> bool:
    """Return whether a TLA+ model holds or, with a deliberate bug, violates the expected property."""
    return result.passed if model.expected is None else result.violated == model.expected


def _check_all(models: list[Model], workers: int, output_dir: Path | None, with_traces: bool = False) -> bool:
    """Check the TLA+ models and optionally simulator traces, and return whether all pass.

    Print the results. The models' TLC input and output are saved in `output_dir` if given.
    """
    start_s = time.monotonic()
    print(f"{'spec and model':<52} {'generated':>10} {'distinct':>9} {'depth':>5} {'seconds':>7}  result", flush=True)
    rows = [_print_row(_run_model_check(model, workers, output_dir)) for model in models]
    if with_traces:
        rows.append(
            _print_row(_run_trace_check("TraceRaft", "simulations of the Raft core", simulator_runs.check_raft))
        )
        rows.append(
            _print_row(_run_trace_check("TraceJob", "simulations of a full cluster", simulator_runs.check_cluster))
        )
    for row in rows:
        if row.failure:
            print(f"\n{row.title}\n{row.failure}")
    _print_summary(rows, time.monotonic() - start_s)
    return not any(row.failure for row in rows)


def _run_model_check(model: Model, workers: int, output_dir: Path | None) -> CheckResult:
    """Check a model and return its row, saving TLC's input and output in `output_dir` if given."""
    result = check_model(model, workers)
    if output_dir is not None:
        output_dir.mkdir(parents=True, exist_ok=True)
        stem = model.title.replace(": ", "-").replace(" ", "_")
        (output_dir / f"{stem}.cfg").write_text(model.render_config())
        (output_dir / f"{stem}.out").write_text(result.output)
    failure = "" if is_as_expected(model, result) else f"{model.render_config()}\n{result.output}"
    group = f"{model.spec}, deliberate bugs" if model.expected else model.spec
    return CheckResult(group, model.title, 1, result, _format_verdict(model, result), failure)


def _run_trace_check(
    spec: str, title: str, record_and_check: Callable[[Path], tuple[int, traces.TraceViolation | None, tlc.Result]]
) -> CheckResult:
    """Record and validate simulator traces in a temporary directory, and return the resulting row."""
    with tempfile.TemporaryDirectory(prefix="flurm-recorded-") as directory:
        count, violation, result = record_and_check(Path(directory))
    failure = (
        f"step {violation.step} ({violation.action}) breaks {violation.rule}: {violation.recording}"
        if violation
        else ""
    )
    verdict = f"REFUSED: {failure}" if violation else "accepted"
    return CheckResult(spec, f"{spec}: {count} {title}", count, result, verdict, failure)


def _format_verdict(model: Model, result: tlc.Result) -> str:
    """Describe a TLA+ check's outcome, such as "holds" or "violates X", marking it if unexpected."""
    verdict = f"violates {result.violated}" if result.violated else ("holds" if result.passed else "did not finish")
    if is_as_expected(model, result):
        return verdict
    return f"{verdict}: NOT AS EXPECTED" + (f" ({model.expected})" if model.expected else "")


def _print_row(row: CheckResult) -> CheckResult:
    """Print a TLA+ check's state counts, time and outcome as a table row, and return `row`."""
    result = row.result
    print(
        f"{row.title:<52} {result.generated:>10} {result.distinct:>9} {result.depth:>5} {result.seconds:>7.1f}  "
        f"{row.verdict}",
        flush=True,
    )
    return row


def _print_summary(rows: Iterable[CheckResult], elapsed_s: float) -> None:
    """Print the states explored per specification, the number of failures and the total time."""
    groups: dict[str, list[CheckResult]] = {}
    for row in rows:
        groups.setdefault(row.group, []).append(row)
    print(f"\n{'states explored':<32} {'runs':>5} {'generated':>10} {'distinct':>9} {'seconds':>7}")
    for group, group_rows in groups.items():
        results = [row.result for row in group_rows]
        print(
            f"{group:<32} {sum(row.runs for row in group_rows):>5} {sum(r.generated for r in results):>10} "
            f"{sum(r.distinct for r in results):>9} {sum(r.seconds for r in results):>7.1f}"
        )
    failed = sum(bool(row.failure) for group_rows in groups.values() for row in group_rows)
    usages = [resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
    cpu_s = sum(usage.ru_utime + usage.ru_stime for usage in usages)
    total = sum(map(len, groups.values()))
    print(
        f"{total - failed} checks passed, {failed} failed; {elapsed_s / 60:.1f} min elapsed, "
        f"{cpu_s / 60:.1f} min of CPU time"
    )


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))  # Also stop TLC on SIGTERM.
    sys.exit(main())
