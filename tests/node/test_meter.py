"""What the step manager's own memory must not add to the readings of tasks."""

from types import SimpleNamespace

import pytest

from flurm.node import meter


def usage_of(peak_kib):
    return SimpleNamespace(ru_utime=0, ru_stime=0, ru_majflt=0, ru_maxrss=(peak_kib << 10) // meter.table.MAX_RSS_BYTES)


@pytest.mark.parametrize(("peak_kib", "counted_kib"), [(13_000, 0), (14_200, 0), (20_000, 20_000)])
def test_what_a_task_held_before_it_became_its_program_is_not_its_peak(monkeypatch, peak_kib, counted_kib):
    monkeypatch.setattr(meter, "resource", SimpleNamespace(RUSAGE_SELF=0, getrusage=lambda _: usage_of(14_000)))
    monkeypatch.setattr(meter.table, "reap", lambda: (7, 0, usage_of(peak_kib), (0, 0)))
    assert meter.Meter().reap() == (7, 0, meter.Reading(memory=counted_kib << 10))
