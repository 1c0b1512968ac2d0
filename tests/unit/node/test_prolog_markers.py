"""Tests of the marker file that records that a job's prolog has run."""

import pytest

from flurm.node import prolog_state

ENV_22_05 = {"SLURM_JOB_RESTART_COUNT": "0", "SLURM_JOB_UID": "1001"}
ENV_WITH_START_TIME = ENV_22_05 | {"SLURM_JOB_START_TIME": "1000"}


@pytest.mark.parametrize(
    ("recorded", "queried"),
    [(ENV_WITH_START_TIME, ENV_WITH_START_TIME), (ENV_WITH_START_TIME, ENV_22_05), (ENV_22_05, ENV_WITH_START_TIME)],
)
def test_marker_matches_same_job_across_slurm_releases(tmp_path, recorded, queried):
    prolog_state.mark_done(str(tmp_path), 7, recorded)
    assert prolog_state.has_run(str(tmp_path), 7, queried)


@pytest.mark.parametrize("name", ENV_WITH_START_TIME)
def test_marker_does_not_match_other_run_or_reused_job_id(tmp_path, name):
    prolog_state.mark_done(str(tmp_path), 7, ENV_WITH_START_TIME)
    assert not prolog_state.has_run(str(tmp_path), 7, ENV_WITH_START_TIME | {name: "2"})


def test_marker_does_not_match_after_reboot(tmp_path, monkeypatch):
    prolog_state.mark_done(str(tmp_path), 7, ENV_WITH_START_TIME)
    monkeypatch.setattr(prolog_state, "boot_id", lambda: "another")
    assert not prolog_state.has_run(str(tmp_path), 7, ENV_WITH_START_TIME)
