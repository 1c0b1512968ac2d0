"""Benchmark reports and profiles and, if Slurm is installed, short runs of slurmctld and FLURM."""

import importlib.util
import json
import os
from types import SimpleNamespace

import pytest

from bench import __main__ as bench
from bench import c_encoder, hyperqueue, load, measures, profile, regression, wire
from bench.checkout import THIS_CHECKOUT
from bench.differences import MetricComparison, RegressionReport
from bench.report import ABOVE_SLURM, AT_MOST_HALF_SLURM, AT_MOST_SLURM, BenchReport, ReportRow, at_least_times, at_most
from protocol import native
from protocol.messages import JobResources
from protocol.versions import Version
from protocol.wire import Bits
from tests.thorough import thorough_only

MISSING = load.missing_requirements() + ([] if os.geteuid() == 0 else ["root"])


def make_report(*rows: ReportRow) -> BenchReport:
    return BenchReport("a host", ["slurmctld 22.05.8", "flurm 1"], [1000.0, 2000.0], list(rows))


@pytest.mark.parametrize(
    ("budget", "slurm_value", "flurm_value", "verdict"),
    [
        (ABOVE_SLURM, 3700.0, 3701.0, "met"),
        (ABOVE_SLURM, 3700.0, 3700.0, "missed"),
        (at_least_times(1.5), 2000.0, 3000.0, "met"),
        (at_least_times(1.5), 2000.0, 2999.0, "missed"),
        (AT_MOST_HALF_SLURM, 186.0, 93.0, "met"),
        (AT_MOST_HALF_SLURM, 186.0, 94.0, "missed"),
        (AT_MOST_SLURM, 6.2, 6.2, "met"),
        (AT_MOST_SLURM, 6.2, 6.3, "missed"),
        (at_most(50, "ms"), 600.0, 49.9, "met"),
        (at_most(50, "ms"), 600.0, 50.0, "missed"),
        (at_most(50, "ms"), None, 20.0, "met"),
        (ABOVE_SLURM, None, 3700.0, ""),
        (ABOVE_SLURM, 3700.0, None, ""),
        (None, 3700.0, 1.0, ""),
    ],
)
def test_measurement_is_compared_with_budget(budget, slurm_value, flurm_value, verdict):
    assert ReportRow("a thing", "ms", slurm_value, flurm_value, budget).verdict == verdict


def test_table_shows_both_values_ratio_and_verdict():
    table = make_report(
        ReportRow("ping", "/s", 2000.0, 3000.0, ABOVE_SLURM), ReportRow("pass", "ms", None, 120.0, at_most(100, "ms"))
    ).format_table()
    lines = [line.split() for line in table.splitlines()]
    assert ["ping", "2,000", "/s", "3,000", "/s", "1.50", "ahead", "met"] in lines
    assert ["pass", "-", "120", "ms", "<", "100", "ms", "missed"] in lines
    assert "1000 to 2000 fdatasync/s" in table


def test_json_report_has_same_data_as_table():
    data = json.loads(make_report(ReportRow("ping", "/s", 2000.0, 3000.0, ABOVE_SLURM)).to_json())
    assert data["rows"] == [
        {
            "what": "ping",
            "unit": "/s",
            "slurmctld": 2000.0,
            "flurm": 3000.0,
            "ratio": 1.5,
            "budget": "ahead",
            "verdict": "met",
        }
    ]


def test_load_with_failed_requests_raises_error():
    line = (
        '{"verb": "ping", "count": 9, "threads": 1, "errors": 2, "records": 0, "seconds": 1.0, "last_end_s": 1.0,'
        ' "first_ms": 1.0, "p50_ms": 1.0, "p99_ms": 1.0}'
    )
    with pytest.raises(load.BenchError, match="2 of 9 ping requests failed: no such thing"):
        load.parse_load_result(line, "no such thing\n")


def test_load_without_results_reports_its_stderr():
    with pytest.raises(load.BenchError, match="unable to contact"):
        load.parse_load_result("", "unable to contact the controller")


def test_profile_sums_self_and_cumulative_time():
    stacks = profile.parse_stacks("thread a;outer (f.py:1);inner (f.py:7) 30\nthread a;outer (f.py:2) 10\n")
    output = "\n".join(profile.format_hotspots(stacks, rows=5))
    self_time, cumulative = output.split("by function, self time:")[1].split("by function, including callees:")
    assert "75.0 %  inner (f.py)" in self_time and "25.0 %  outer (f.py)" in self_time
    assert "100.0 %  outer (f.py)" in cumulative


@thorough_only
def test_quick_wire_benchmark_measures_every_message_and_listing(capsys):
    assert bench.main(["--wire", "--quick", "--json", "-"]) == 0
    rows = json.loads(capsys.readouterr().out)
    assert len(rows) == 2 * ((2 * 4 + 2) * (1 if native.core is None else 2) + 3)
    assert all(row["flurm"] > 0 for row in rows)
    cold = [row for row in rows if row["what"].endswith("cold")]
    assert all((row[wire.BASELINE_LABEL] is not None) == c_encoder.is_available() for row in cold)


def test_record_is_flattened_to_list_of_values():
    kinds, values = c_encoder.flatten_record(
        JobResources(nhosts=1, nodes="n1", cpus=[2], core_bitmap=Bits(4, 3)), Version.V22_05
    )
    assert kinds[:6] == ("u32", "u32", "u32", "string", "u8", "u16")
    assert values[3] == "n1" and "0x3" in values and values[values.index("0x3") - 1] == 4


def test_missing_prerequisites_are_named(monkeypatch, capsys):
    monkeypatch.setattr(load, "missing_requirements", lambda: ["slurmctld"])
    assert bench.main(["--quick"]) == 1
    assert "needs slurmctld" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("unit", "before", "now", "verdict"),
    [
        ("ms", [100, 102, 98, 101, 99], [110, 111, 109], "slower"),
        ("ms", [100, 102, 98, 101, 99], [90, 91, 89], "faster"),
        ("/s", [100, 102, 98, 101, 99], [90, 91, 89], "slower"),
        ("/s", [100, 102, 98, 101, 99], [110, 111, 109], "faster"),
        ("ms", [100, 120, 80, 110, 90], [110, 111, 109], "same"),
        ("KiB", [2.800, 2.801, 2.799], [2.85, 2.85, 2.85], "same"),
        ("s", [1], [9], "same"),
    ],
)
def test_change_counts_only_if_it_exceeds_baseline_noise(unit, before, now, verdict):
    assert MetricComparison("a thing", unit, before, now).verdict == verdict


def test_comparison_fails_on_regression_or_missing_measurement():
    comparison = RegressionReport("a host", [900.0, 1000.0])
    for before, now in ((10.0, 10.1), (10.1, 10.0)):
        comparison.add("ping", "ms", before, is_new=False)
        comparison.add("ping", "ms", now, is_new=True)
    comparison.add("start", "s", 1.0, is_new=False)
    assert comparison.passed and comparison.format_table().split()[-8:] == [
        "ping",
        "10.1",
        "ms",
        "10.1",
        "ms",
        "+0%",
        "1%",
        "same",
    ]
    comparison.failures.append("start")
    assert not comparison.passed and comparison.format_table().endswith("not measured: start")
    comparison.failures.clear()
    comparison.rows["ping"].now = [20.0, 20.1]
    assert not comparison.passed and json.loads(comparison.to_json())["rows"][0]["verdict"] == "slower"


@pytest.mark.skipif(bool(MISSING), reason=f"needs {', '.join(MISSING)}")
def test_against_rejects_directory_without_flurm(tmp_path, capsys):
    assert bench.main(["--against", str(tmp_path)]) == 1
    assert f"found none in {tmp_path}" in capsys.readouterr().err


@pytest.mark.skipif(bool(MISSING), reason=f"needs {', '.join(MISSING)}")
@thorough_only
def test_against_measures_only_the_selected_rows(capsys):
    options = ["--select", "scheduling", "--rounds", "1", "--json", "-"]
    assert bench.main(["--against", str(THIS_CHECKOUT.directory), *options]) == 0
    assert [row["what"].split(",")[0] for row in json.loads(capsys.readouterr().out)["rows"]] == ["scheduling pass"]


@pytest.mark.slurm
@pytest.mark.skipif(bool(MISSING), reason=f"needs {', '.join(MISSING)}")
@pytest.mark.timeout(600)
@thorough_only
def test_against_compares_two_checkouts(capsys, monkeypatch):
    sizes = regression.RegressionSizes(
        starts=1, short_jobs=8, pings=100, single_client_jobs=10, jobs=200, commits=50, many_jobs=500,
        memory=measures.WorkloadSizes(repeats=1, jobs=1_000, warmup_jobs=8),
    )  # fmt: skip
    monkeypatch.setattr(regression, "QUICK", sizes)
    assert bench.main(["--against", str(THIS_CHECKOUT.directory), "--quick", "--rounds", "1", "--json", "-"]) == 0
    data = json.loads(capsys.readouterr().out)
    assert len(data["rows"]) == 12 and not data["failures"]
    assert all(len(row["before"]) == len(row["now"]) == 1 for row in data["rows"])


@pytest.mark.slurm
@pytest.mark.skipif(bool(MISSING), reason=f"needs {', '.join(MISSING)}")
@thorough_only
def test_quick_run_measures_slurmctld_and_flurm(tmp_path):
    file = tmp_path / "report.json"
    assert bench.main(["--quick", "--json", str(file)]) == 0
    data = json.loads(file.read_text())
    measured = {row["what"]: row for row in data["rows"]}
    assert len(measured) == 13 and not data["failures"]
    for label, row in measured.items():
        assert row["verdict"] is None, f"a short run must give no verdict: {label}"
        if not label.startswith("memory"):
            assert row["slurmctld"] > 0 and row["flurm"] > 0, label


@pytest.mark.slurm
@pytest.mark.skipif(bool(MISSING), reason=f"needs {', '.join(MISSING)}")
@thorough_only
def test_quick_members_run_measures_one_and_three_controllers(capsys):
    assert bench.main(["--members", "--quick"]) == 0
    lines = capsys.readouterr().out.splitlines()
    setups = ("one member", "leader of three", "follower")
    measured = {
        (setup, *line[15:].split()[:1]): line.split()[-4:]
        for line in lines
        for setup in setups
        if line.startswith(setup)
    }
    assert measured.keys() == {(setup, clients) for setup in setups for clients in ("1", "8", "64")}
    for rate, median_ms, p99_ms, shared in measured.values():
        assert float(rate.replace(",", "")) > 0 and float(median_ms) <= float(p99_ms) and float(shared) >= 1
    assert any("longest gap between Raft heartbeats under that load" in line for line in lines)


def test_hyperqueue_table_shows_which_is_faster():
    seconds = {hyperqueue.HYPERQUEUE_LABEL: [1.0, 2.0, 9.0], "map": [1.0], "array": [8.0]}
    rows = {
        label: [hyperqueue.Timing(duration, 2 * duration) for duration in rounds] for label, rounds in seconds.items()
    }
    lines = hyperqueue.format_table(rows, 1000).splitlines()
    assert " 16.0 ms of CPU time" in lines[2]
    assert [line.split()[-2:] for line in lines[1:]] == [["0.50", "ahead"], ["4.00", "behind"]]


@pytest.mark.slurm
@pytest.mark.skipif(bool(MISSING), reason=f"needs {', '.join(MISSING)}")
@pytest.mark.skipif(not importlib.util.find_spec("hyperqueue"), reason="needs the extra `bench`")
@thorough_only
def test_quick_run_compares_hyperqueue_with_map_and_array():
    rows = hyperqueue.measure(4, 1)
    assert len(rows) == 5 and all(timing.wall_s > 0 for (timing,) in rows.values())


def test_snapshot_in_progress_is_not_counted_as_job_memory(monkeypatch):
    monkeypatch.setattr(measures, "submission_rate", lambda *_: 1.0)
    resident_kib = iter([1000, 1200, 1400, 1600, 1800, 9000])
    side = SimpleNamespace(name="flurm", resident_kib=lambda: next(resident_kib))
    assert measures.fill_queues([side], 500, 5)["flurm"].kib_per_job == 2
