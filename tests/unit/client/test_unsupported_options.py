"""Every option of Slurm's commands is either implemented or explicitly rejected as unsupported."""

import pytest

from flurm.client.help import command_options
from flurm.client.options import UsageError, parse
from flurm.client.unsupported_options import UNSUPPORTED_OPTIONS, UNSUPPORTED_SHORT_OPTIONS


@pytest.mark.parametrize(
    ("name", "arg"), [("srun", "--treewidth=4"), ("sbatch", "--mem-update"), ("sbcast", "--exclude")]
)
def test_unsupported_long_option_is_not_treated_as_typo_or_abbreviation(name, arg):
    with pytest.raises(UsageError, match=f"'{arg.partition('=')[0]}' is not supported by FLURM's {name}"):
        parse(name, command_options(name), [arg])


@pytest.mark.parametrize(("name", "arg"), [("srun", "-lZ"), ("srun", "-Z"), ("sbcast", "-w")])
def test_unsupported_short_option_is_reported(name, arg):
    with pytest.raises(UsageError, match=f"option '-[Zw]' is not supported by FLURM's {name}"):
        parse(name, command_options(name), [arg])


@pytest.mark.parametrize("name", UNSUPPORTED_OPTIONS)
def test_no_implemented_option_is_listed_as_unsupported(name):
    assert {long for option in command_options(name) for long in option.longs}.isdisjoint(UNSUPPORTED_OPTIONS[name])
    assert {option.short for option in command_options(name)}.isdisjoint(UNSUPPORTED_SHORT_OPTIONS.get(name, ""))
