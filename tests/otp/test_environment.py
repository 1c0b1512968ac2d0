"""An environment's fields are those that its class names."""

import time

import pytest

from flurm.otp import Environment


class Clocked(Environment):
    clock: object = time


class Kitchen(Clocked):
    dish: str
    cook: str | None = None


def test_fields_are_given_by_name_and_the_others_have_their_defaults():
    kitchen = Kitchen(dish="soup")
    assert (kitchen.dish, kitchen.cook, kitchen.clock) == ("soup", None, time)


@pytest.mark.parametrize(
    ("given", "why"),
    [({}, "is missing required fields: dish"), ({"dish": "soup", "disch": 1}, "got unknown fields: disch")],
)
def test_a_wrong_or_missing_name_is_an_error_when_it_is_made(given, why):
    with pytest.raises(TypeError, match=f"Kitchen {why}"):
        Kitchen(**given)
