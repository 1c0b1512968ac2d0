"""Which job a note of a prolog holds for."""

import pytest

from flurm.node import prolog_notes

OF_22_05 = {"SLURM_JOB_RESTART_COUNT": "0", "SLURM_JOB_UID": "1001"}
TOLD = OF_22_05 | {"SLURM_JOB_START_TIME": "1000"}


@pytest.mark.parametrize(("first", "then"), [(TOLD, TOLD), (TOLD, OF_22_05), (OF_22_05, TOLD)])
def test_a_note_holds_for_its_job_whichever_release_asks(tmp_path, first, then):
    prolog_notes.note(str(tmp_path), 7, first)
    assert prolog_notes.has_run(str(tmp_path), 7, then)


@pytest.mark.parametrize("name", TOLD)
def test_not_for_another_run_or_another_job_of_its_number(tmp_path, name):
    prolog_notes.note(str(tmp_path), 7, TOLD)
    assert not prolog_notes.has_run(str(tmp_path), 7, TOLD | {name: "2"})


def test_nor_after_a_reboot(tmp_path, monkeypatch):
    prolog_notes.note(str(tmp_path), 7, TOLD)
    monkeypatch.setattr(prolog_notes, "boot_id", lambda: "another")
    assert not prolog_notes.has_run(str(tmp_path), 7, TOLD)
