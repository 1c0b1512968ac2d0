"""Tests that an `Environment` accepts exactly the fields that its class declares."""

import time

import pytest

from flurm.otp import Environment


class ClockEnvironment(Environment):
    clock: object = time


class Kitchen(ClockEnvironment):
    """An example environment with a required, an optional and an inherited field."""

    dish: str
    cook: str | None = None


def test_omitted_fields_take_their_defaults():
    kitchen = Kitchen(dish="soup")
    assert (kitchen.dish, kitchen.cook, kitchen.clock) == ("soup", None, time)


@pytest.mark.parametrize(
    ("fields", "message"),
    [({}, "is missing required fields: dish"), ({"dish": "soup", "disch": 1}, "got unknown fields: disch")],
)
def test_unknown_or_missing_field_raises_type_error(fields, message):
    with pytest.raises(TypeError, match=f"Kitchen {message}"):
        Kitchen(**fields)
