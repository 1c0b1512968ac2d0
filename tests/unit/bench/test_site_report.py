"""The statistics, verdicts and tables of the site benchmark."""

import pytest

from bench.site_load.__main__ import main
from bench.site_load.options import LARGE_SITE, Options
from bench.site_load.processes import Outcome
from bench.site_load.report import Target, format_report, verdict
from bench.site_load.results import Measurement, RunResults, percentiles

ROW = "busy: sbatch, p99"


def run_of(side, value, error="", settings="a site"):
    return RunResults(side, settings, rows={ROW: Measurement(value, "ms", 100, error)})


def test_percentiles_use_the_nearest_rank():
    assert percentiles([Outcome(seconds) for seconds in range(200, 0, -1)]) == {
        "p50": Measurement(100_500, "ms", 200),
        "p99": Measurement(198_000, "ms", 200),
    }


def test_one_failed_sample_marks_both_percentiles():
    rows = percentiles([Outcome(1), Outcome(1), Outcome(9, "timed out")])
    assert {row.error for row in rows.values()} == {"1 of 3 failed: timed out"}


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        (Target(ROW, 0.5), "yes"),
        (Target(ROW, 0.4), "no"),
        (Target(ROW, 0.5, is_minimum=True), "yes"),
        (Target(ROW, 0.6, is_minimum=True), "no"),
        (Target(ROW, 50, is_minimum=True, is_percentage=True), "yes"),
        (Target(ROW, 51, is_minimum=True, is_percentage=True), "no"),
    ],
)
def test_verdict_compares_with_the_target(target, expected):
    assert verdict([run_of("slurmctld", 100), run_of("flurm", 50)], target) == expected


def test_ratio_has_no_verdict_without_both_sides():
    assert verdict([run_of("flurm", 1)], Target(ROW, 1)) == "-"


@pytest.mark.parametrize(
    "bad_run",
    [
        run_of("flurm", 1, "timed out"),
        run_of("slurmctld", 100, "timed out"),
        RunResults("flurm", "a site", unfinished={"busy": "not finished"}),
    ],
)
def test_failure_in_one_run_never_counts_as_met(bad_run):
    runs = [run_of("slurmctld", 100), run_of("flurm", 1), run_of("flurm", 1), bad_run]
    assert verdict(runs, Target(ROW, 1)) == "failed"


def test_runs_with_different_settings_are_not_combined():
    report = format_report([run_of("flurm", 1), run_of("flurm", 3, settings="a larger site")])
    assert "| 1 ms (n=100) |" in report and "| 3 ms (n=100) |" in report


def test_report_on_saved_directories_shows_medians(tmp_path, capsys):
    for name, value in (("a", 10), ("b", 20), ("c", 900)):
        for run in (run_of("slurmctld", 2000), run_of("flurm", value)):
            (directory := tmp_path / name / "run1" / run.side).mkdir(parents=True)
            run.save(directory)
    assert main(["--report", *map(str, tmp_path.iterdir())]) == 0
    assert (
        "| `sbatch` under load, p99 | 2,000 ms (n=300) | 20 ms (n=300) | 0.01 | ≤ 0.1 | yes |"
        in capsys.readouterr().out
    )


@pytest.mark.parametrize(("latency_ms", "error", "expected"), [(30, "", "yes"), (31, "timed out", "no")])
def test_large_site_is_compared_with_the_default_site(latency_ms, error, expected):
    def busy_run(options, value, error=""):
        rows = {"submission to start, p50": Measurement(value, "ms"), "squeue, p99": Measurement(9, "ms", error=error)}
        return RunResults("flurm", options.describe(), rows={f"busy: {label}": row for label, row in rows.items()})

    report = format_report([busy_run(Options(), 10), busy_run(Options(**LARGE_SITE), latency_ms, error)])
    assert f"| Submission to start, p50 | 10 ms | {latency_ms} ms | {latency_ms / 10:g} | ≤ 3 | {expected} |" in report
    assert (
        f"| Slowest `squeue` under load | 9 ms | 9 ms{' (failed)' * bool(error)} |  | answers | {expected} |" in report
    )


def test_stages_of_one_run_count_as_one_run():
    runs = [RunResults("flurm", "a site", stage=stage) for stage in ("throughput", "site")]
    assert "Runs: 0 of slurmctld and 1 of flurm." in format_report(runs)


def test_failure_is_listed_and_sets_the_exit_status(tmp_path, capsys):
    run_of("flurm", 1, "timed out").save(tmp_path)
    assert main(["--report", str(tmp_path)]) == 1
    assert f"Failed: flurm, {ROW}: timed out" in capsys.readouterr().out


def test_directory_without_results_is_an_error(tmp_path):
    with pytest.raises(SystemExit, match=r"no results\.json"):
        main(["--report", str(tmp_path)])


@pytest.mark.parametrize(("time_ms", "rate", "met"), [(110, 90, "yes"), (111, 89, "no")])
def test_baseline_allows_a_tenth_in_the_worse_direction(time_ms, rate, met):
    runs = [run_of("baseline", 100), run_of("flurm", time_ms)]
    for run, value in zip(runs, (100, rate), strict=True):
        run.rows["short: jobs, rate"] = Measurement(value, "/s")
    table = format_report(runs).partition("At most 10% worse")[2]
    assert table.count(f"| {met} |") == 2
