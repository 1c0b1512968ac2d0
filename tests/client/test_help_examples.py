"""The help of each Slurm command has an example that the command can parse."""

import shlex

import pytest

from flurm.client.help import ABOUT, help_text, options_of, parse_as


@pytest.mark.parametrize("name", ABOUT)
def test_example_is_shown_and_valid(name):
    assert f"Example:\n  flurm {name} {ABOUT[name].example}\n" in help_text(name)
    assert any(parse_as(name, options_of(name), shlex.split(ABOUT[name].example)))
