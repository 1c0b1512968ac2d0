"""The site benchmark, run on a small site against slurmctld and FLURM."""

import pytest

from bench.site_load.__main__ import measure
from bench.site_load.isolation import missing_requirements
from bench.site_load.options import PRESETS, Options
from bench.site_load.report import HEADLINE, WITHOUT_TARGET, verdict
from tests.thorough import thorough_only

MISSING = missing_requirements()


@pytest.mark.slurm
@pytest.mark.skipif(bool(MISSING), reason=f"needs {', '.join(MISSING)}")
@pytest.mark.timeout(600)
@thorough_only
def test_small_site_measures_every_headline_row():
    runs = measure(Options(nodes=40, jobs=300, users=50, associations=50, seconds=4, phases=PRESETS["headline"]))
    assert {run.side: run.errors() for run in runs} == {"slurmctld": {}, "flurm": {}}
    assert {verdict(runs, target) for targets in HEADLINE.values() for target in targets} <= {"yes", "no"}
    assert {row for rows in WITHOUT_TARGET.values() for row in rows} <= {row for run in runs for row in run.rows}
