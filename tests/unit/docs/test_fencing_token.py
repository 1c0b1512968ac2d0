"""The example of a fencing token."""

import pytest

from tests.support.api.doc_examples import DOCS

EXAMPLE = (DOCS.parent / "examples/fencing_token.py").read_text()


@pytest.fixture
def start_run(tmp_path, monkeypatch):
    """Return a function that starts the example as a run of job 7, and returns its variables."""
    monkeypatch.chdir(tmp_path)
    runs = []

    def start(number):
        monkeypatch.setenv("SLURM_JOB_ID", "7")
        monkeypatch.delenv("SLURM_RESTART_COUNT", raising=False)
        if number:  # The first run does not have the variable.
            monkeypatch.setenv("SLURM_RESTART_COUNT", str(number))
        runs.append({})
        exec(EXAMPLE, runs[-1])
        return runs[-1]

    yield start
    for run in runs:
        run["db"].close()


def test_paused_run_cannot_save_once_its_successor_has_started(start_run):
    paused = start_run(0)
    paused["save"](10)
    assert start_run(1)["first_step"] == 10
    with pytest.raises(SystemExit, match="later run"):
        paused["save"](11)
    assert start_run(2)["first_step"] == 10


def test_run_that_starts_late_does_not_displace_its_successor(start_run):
    successor, late = start_run(1), start_run(0)
    with pytest.raises(SystemExit, match="later run"):
        late["save"](1)
    successor["save"](5)
    assert start_run(2)["first_step"] == 5
