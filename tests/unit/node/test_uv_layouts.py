"""A job gets what `uv run` gives on the laptop. `tests/integration/gateway/test_uv_projects.py` uses real hosts."""

import pytest

from tests.support.code_snapshots import needs_git
from tests.support.uv_projects import jobs
from tests.support.uv_projects.layouts import LAYOUTS, select_report
from tests.support.venvs import needs_wheels
from tests.thorough import thorough_only

pytestmark = [needs_git, thorough_only]
indexes, lab = jobs.indexes, jobs.lab
QUICK = ("workspace_member", "gpu_build_with_uv_run")


def mark(name):
    marks = [] if name in QUICK else [thorough_only]
    return pytest.param(LAYOUTS[name], id=name, marks=[*marks, needs_wheels] if LAYOUTS[name].needs_backend else marks)


@pytest.mark.parametrize("layout", [*map(mark, LAYOUTS)])
def test_job_has_the_packages_and_files_of_uv_run(lab, layout, monkeypatch):
    for name, value in layout.variables.items():
        monkeypatch.setenv(name, value)
    lab.write(layout.all_files())
    lab.shell(layout.setup)
    expected = select_report(lab.shell(layout.laptop_command(), layout.directory))
    assert layout.expected in expected
    for _ in ("built", "reused"):
        job = lab.submit(f"{layout.options} {layout.job_options}", layout.directory)
        assert select_report(job.run(layout.job_command())) == expected
