"""Smoke test of bench/otp.py. It does not check performance."""

import json
import subprocess
import sys

from tests.thorough import thorough_only


@thorough_only
def test_runtime_benchmark_reports_all_figures():
    result = subprocess.run(
        [sys.executable, "-m", "bench.otp", "--quick", "--json"],
        capture_output=True,
        text=True,
        timeout=100,
        check=True,
    )
    report = json.loads(result.stdout)
    assert [figure["what"] for figure in report["figures"]] == [
        "casts sent",
        "casts sent and handled",
        "calls",
        "actors started and stopped",
        "hops in a ring of 100 actors",
        "p99 call latency with a busy actor",
    ]
    assert all(figure["pykka"] > 0 and figure["flurm"] > 0 for figure in report["figures"])
    assert set(report["children_ms"]) == {"20", "100"}
