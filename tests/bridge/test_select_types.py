"""What slurmd 22.05 is sent and given for a site's SelectType. tests/slurm/test_select_types.py has it at work."""

import pytest

from flurm.config.records import Config
from flurm.config.select_types import plugin_of_slurmd, unsaid
from protocol.field_constants import SelectPlugin

BOTH = ("SelectType", "SelectTypeParameters")


@pytest.mark.parametrize(
    ("config", "plugin", "for_slurmd", "for_clients"),
    [
        (Config(), SelectPlugin.CONS_TRES, (), ()),
        (Config(select_type="select/cons_res"), SelectPlugin.CONS_RES, (), ()),
        (Config(select_type="select/linear"), SelectPlugin.LINEAR, BOTH[1:], BOTH[1:]),
        (Config(select_type="select/linear", select_type_parameters="CR_Memory"), SelectPlugin.LINEAR, (), ()),
        (Config(slurm_conf="/s"), SelectPlugin.LINEAR, BOTH, ()),
        (Config(slurm_conf="/s", slurm={"SelectType": "select/cons_tres"}), SelectPlugin.CONS_TRES, (), ()),
        (Config(slurm_conf="/s", slurm={"SelectTypeParameters": "CR_CORE"}), SelectPlugin.CONS_TRES, (), ()),
    ],
)
def test_slurmd_is_sent_the_plugin_that_it_has_on_either_file(config, plugin, for_slurmd, for_clients):
    told = plugin_of_slurmd(config), unsaid(config, for_client=False), unsaid(config, for_client=True)
    assert told == (plugin, for_slurmd, for_clients)
