"""What slurmd 22.05 is sent and given for a site's SelectType. tests/slurm/test_select_types.py has it at work."""

import pytest

from flurm.config.records import Config
from flurm.config.select_types import doubt_about_slurmd, plugin_of_slurmd, unsaid
from protocol.field_constants import SelectPlugin
from protocol.versions import Version


@pytest.mark.parametrize(
    ("config", "plugin", "left_out"),
    [
        (Config(), SelectPlugin.CONS_TRES, ()),
        (Config(slurm_conf="/s"), SelectPlugin.CONS_TRES, ()),
        (Config(select_type="select/cons_res"), SelectPlugin.CONS_RES, ()),
        (Config(select_type="select/linear"), SelectPlugin.LINEAR, ("SelectTypeParameters",)),
        (Config(select_type="select/linear", select_type_parameters="CR_Memory"), SelectPlugin.LINEAR, ()),
    ],
)
def test_slurmd_is_sent_the_plugin_that_it_has_on_either_file(config, plugin, left_out):
    assert (plugin_of_slurmd(config), unsaid(config)) == (plugin, left_out)


def test_only_the_oldest_slurmd_beside_a_slurm_conf_that_names_none_is_in_doubt():
    assert "add SelectType=select/linear" in doubt_about_slurmd(Config(slurm_conf="/s"), Version.V22_05)
    assert doubt_about_slurmd(Config(slurm_conf="/s"), Version.V23_02) is None
    assert doubt_about_slurmd(Config(), Version.V22_05) is None
    assert doubt_about_slurmd(Config(slurm_conf="/s", slurm={"SelectType": "select/cons_tres"}), Version.V22_05) is None
