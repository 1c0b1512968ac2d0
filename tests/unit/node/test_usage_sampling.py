"""Tests that the stepd's own memory is not counted as a task's usage."""

from types import SimpleNamespace

import pytest

from flurm.node.stepd import jobacct_gather


def fake_rusage(peak_kib):
    return SimpleNamespace(
        ru_utime=0, ru_stime=0, ru_majflt=0, ru_maxrss=(peak_kib << 10) // jobacct_gather.table.MAX_RSS_BYTES
    )


@pytest.mark.parametrize(("peak_kib", "counted_kib"), [(13_000, 0), (14_200, 0), (20_000, 20_000)])
def test_memory_inherited_before_exec_is_not_counted_as_peak(monkeypatch, peak_kib, counted_kib):
    monkeypatch.setattr(
        jobacct_gather, "resource", SimpleNamespace(RUSAGE_SELF=0, getrusage=lambda _: fake_rusage(14_000))
    )
    monkeypatch.setattr(jobacct_gather.table, "reap", lambda: (7, 0, fake_rusage(peak_kib), (0, 0)))
    assert jobacct_gather.UsageMeter().reap() == (7, 0, jobacct_gather.UsageSample(memory=counted_kib << 10))
