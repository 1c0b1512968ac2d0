"""The soak test's rule for deciding whether resource use has levelled off."""

from bench.soak.growth import is_level


def test_steady_growth_is_not_level():
    assert not is_level("memory (MiB)", [125 + minute / 3 for minute in range(60)])


def test_growth_during_warm_up_is_level():
    assert is_level("memory (MiB)", [125 + min(minute, 20) for minute in range(60)])


def test_short_peak_at_the_end_is_level():
    assert is_level("descriptors", [60] * 58 + [200] * 2)
