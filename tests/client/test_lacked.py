"""Each option of Slurm's commands is one of FLURM's too, or is refused as one that it lacks."""

import re

import pytest

from flurm.client.help import options_of
from flurm.client.lacked import LACKED, LACKED_LETTERS
from flurm.client.main import COMMANDS
from flurm.client.options import UsageError, parse
from tests.slurm import roots
from tests.slurm.sandbox import Sandbox
from tests.slurm.slurm_conf import slurm_conf
from tests.slurm.test_clients import why_not
from tests.thorough import thorough_only


@pytest.mark.parametrize(("name", "word"), [("srun", "--threads=4"), ("sbatch", "--segment"), ("sbcast", "--exclude")])
def test_one_that_is_lacked_is_no_slip_and_no_beginning_of_another(name, word):
    with pytest.raises(UsageError, match=f"'{word.partition('=')[0]}' is one that Slurm's {name} has and FLURM's"):
        parse(name, options_of(name), [word])


@pytest.mark.parametrize(("name", "word"), [("srun", "-lT4"), ("srun", "-Z"), ("sbcast", "-w")])
def test_nor_is_its_letter(name, word):
    with pytest.raises(UsageError, match=f"option '-[TZw]' is one that Slurm's {name} has and FLURM's"):
        parse(name, options_of(name), [word])


@pytest.mark.parametrize("name", LACKED)
def test_none_is_called_lacked_that_is_there(name):
    assert {long for each in options_of(name) for long in each.longs}.isdisjoint(LACKED[name])
    assert {each.short for each in options_of(name)}.isdisjoint(LACKED_LETTERS.get(name, ""))


@thorough_only
@pytest.mark.slurm
@pytest.mark.parametrize("release", ["22.05", "24.11", "26.05"])
def test_slurms_commands_tell_of_no_others(release):
    if reason := why_not(release):
        pytest.skip(reason)
    with Sandbox(None if release == "22.05" else roots.BY_RELEASE[release].ensure()) as sandbox:
        sandbox.write("/etc/slurm/slurm.conf", slurm_conf())
        if release != "22.05":
            sandbox.borrow_clients()
        helps = {name: sandbox.run(f"{name} --help").stdout for name in COMMANDS}
    assert "--partition" in helps["sbatch"]
    unknown = {}
    for name, text in helps.items():
        known = [*(long for each in options_of(name) for long in each.longs), *LACKED.get(name, ())]
        known += ["help", "usage", "version"]
        named = re.findall(r"^ +(?:-\w,? +)?--([a-z][\w-]+)", text, re.M | re.I)
        if others := sorted({word for word in named if not any(each.startswith(word) for each in known)}):
            unknown[name] = others
    assert unknown == {}
