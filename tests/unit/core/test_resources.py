"""Tests for the arithmetic and comparison of resource amounts."""

from hypothesis import given
from hypothesis import strategies as st

from flurm.core.records.resources import NO_RESOURCES, Resources

numbers = st.integers(0, 9)
amounts = st.builds(
    lambda cpus, memory, counts: Resources(cpus, memory) + Resources.from_counts(counts),
    numbers,
    numbers,
    st.dictionaries(st.sampled_from(["ansys", "gpu", "matlab"]), numbers),
)


@given(amounts, amounts)
def test_subtraction_inverts_addition(amount, other):
    assert amount + other == other + amount
    assert amount + other - other == amount
    assert amount - amount == NO_RESOURCES


@given(amounts, numbers)
def test_multiplication_equals_repeated_addition(amount, times):
    assert amount * times == sum([amount] * times, NO_RESOURCES)


@given(amounts, amounts)
def test_amount_fits_if_remainder_is_not_negative(amount, available):
    remainder = available - amount
    assert amount.fits(available) == (
        remainder.cpus >= 0 and remainder.memory_mib >= 0 and all(count >= 0 for _, count in remainder.counts)
    )


def test_missing_resource_counts_as_zero():
    assert not Resources.from_counts({"matlab": 1}).fits(Resources(8, 1000))
    assert Resources.from_counts({"matlab": 0}) == NO_RESOURCES
