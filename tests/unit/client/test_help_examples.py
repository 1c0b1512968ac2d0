"""The help of each Slurm command has an example that the command can parse."""

import shlex

import pytest

from flurm.client.help import COMMAND_INFO, command_options, help_text, parse_command_line


@pytest.mark.parametrize("name", COMMAND_INFO)
def test_example_is_shown_and_valid(name):
    assert f"Example:\n  flurm {name} {COMMAND_INFO[name].example}\n" in help_text(name)
    assert any(parse_command_line(name, command_options(name), shlex.split(COMMAND_INFO[name].example)))
