"""Each option of Slurm's commands is one of FLURM's too, or is refused as one that it lacks."""

import pytest

from flurm.client.help import options_of
from flurm.client.lacked import LACKED, LACKED_LETTERS
from flurm.client.options import UsageError, parse


@pytest.mark.parametrize(("name", "word"), [("srun", "--threads=4"), ("sbatch", "--segment"), ("sbcast", "--exclude")])
def test_one_that_is_lacked_is_no_slip_and_no_beginning_of_another(name, word):
    with pytest.raises(UsageError, match=f"'{word.partition('=')[0]}' is not supported by FLURM's {name}"):
        parse(name, options_of(name), [word])


@pytest.mark.parametrize(("name", "word"), [("srun", "-lT4"), ("srun", "-Z"), ("sbcast", "-w")])
def test_nor_is_its_letter(name, word):
    with pytest.raises(UsageError, match=f"option '-[TZw]' is not supported by FLURM's {name}"):
        parse(name, options_of(name), [word])


@pytest.mark.parametrize("name", LACKED)
def test_none_is_called_lacked_that_is_there(name):
    assert {long for each in options_of(name) for long in each.longs}.isdisjoint(LACKED[name])
    assert {each.short for each in options_of(name)}.isdisjoint(LACKED_LETTERS.get(name, ""))
