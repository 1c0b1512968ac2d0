"""The switch interval follows the number of threads that wait for the GIL."""

import pytest

from flurm.otp.runtime.switch_interval import MAX_INTERVAL_S, MIN_INTERVAL_S, next_interval_s


@pytest.mark.parametrize("interval_s", [MIN_INTERVAL_S, MAX_INTERVAL_S])
@pytest.mark.parametrize(("threads", "expected_s"), [(0, 0.0002), (1, 0.0002), (20, 0.001), (64, 0.002)])
def test_interval_converges_to_a_bounded_wakeup_rate(interval_s, threads, expected_s):
    for _ in range(20):
        interval_s = next_interval_s(interval_s, threads * interval_s)
    assert interval_s == pytest.approx(expected_s, rel=0.01)
