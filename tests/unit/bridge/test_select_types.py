"""Tests of the select plugin ID and configuration that slurmd 22.05 receives for each SelectType.

`tests.compat.slurm.test_select_types` covers this with a real slurmd.
"""

import pytest

from flurm.config.records import Config
from flurm.config.select_types import incompatible_select_keys, select_type_warning, slurmd_select_plugin
from protocol.field_constants import SelectPlugin
from protocol.versions import Version


@pytest.mark.parametrize(
    ("config", "plugin", "omitted_keys"),
    [
        (Config(), SelectPlugin.CONS_TRES, ()),
        (Config(slurm_conf="/s"), SelectPlugin.CONS_TRES, ()),
        (Config(select_type="select/cons_res"), SelectPlugin.CONS_RES, ()),
        (Config(select_type="select/linear"), SelectPlugin.LINEAR, ("SelectTypeParameters",)),
        (Config(select_type="select/linear", select_type_parameters="CR_Memory"), SelectPlugin.LINEAR, ()),
    ],
)
def test_plugin_id_matches_select_type_of_slurmd(config, plugin, omitted_keys):
    assert (slurmd_select_plugin(config), incompatible_select_keys(config)) == (plugin, omitted_keys)


def test_missing_select_type_warns_only_for_slurmd_22_05():
    assert "add SelectType=select/linear" in select_type_warning(Config(slurm_conf="/s"), Version.V22_05)
    assert select_type_warning(Config(slurm_conf="/s"), Version.V23_02) is None
    assert select_type_warning(Config(), Version.V22_05) is None
    assert (
        select_type_warning(Config(slurm_conf="/s", slurm={"SelectType": "select/cons_tres"}), Version.V22_05) is None
    )
