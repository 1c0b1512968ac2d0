"""The site benchmark, run on a small site against slurmctld and FLURM."""

import pytest

from bench.site_load.__main__ import measure
from bench.site_load.isolation import missing_requirements
from bench.site_load.options import PRESETS, Options
from bench.site_load.report import HEADLINE, WITHOUT_TARGET, ratio_of, verdict
from tests.thorough import thorough_only

MISSING = missing_requirements()
SMALL_SITE = {"nodes": 40, "jobs": 300, "users": 50, "associations": 50, "seconds": 4}
pytestmark = [pytest.mark.slurm, pytest.mark.skipif(bool(MISSING), reason=f"needs {', '.join(MISSING)}")]


@pytest.mark.timeout(300)
@thorough_only
def test_copied_backlog_is_pending_after_the_restart():
    (run,) = measure(Options(**SMALL_SITE, copies=3, only="flurm", phases=("fill", "busy")))
    assert run.errors() == {}
    assert run.rows["fill: backlog"].value == 300 < run.rows["busy: pending jobs"].value


@pytest.mark.timeout(300)
@thorough_only
def test_missed_wait_fails_its_phase_and_those_that_need_it():
    nodes_down = ["DownNodes=c0000 State=DRAIN Reason=test"]
    (run,) = measure(Options(**SMALL_SITE, only="flurm", phases=("fill", "burst"), conf=nodes_down, timeout_factor=0.1))
    assert run.errors().keys() == {"fill", "burst"}
    assert "waited 12 s for the jobs that fill the nodes" in run.errors()["fill"]


@pytest.mark.timeout(600)
@thorough_only
def test_small_site_measures_every_headline_row():
    runs = measure(Options(**SMALL_SITE, short_seconds=4, phases=PRESETS["headline"]))
    assert [run.errors() for run in runs] == [{}] * 4
    for row in ("fill: running jobs", "fill: backlog"):
        assert ratio_of(runs, row) == 1
    assert {verdict(runs, target) for targets in HEADLINE.values() for target in targets} <= {"yes", "no"}
    assert {row for rows in WITHOUT_TARGET.values() for row in rows} <= {row for run in runs for row in run.rows}
