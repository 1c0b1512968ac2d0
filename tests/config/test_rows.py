"""Each key has one row, and what the row says is so: the setting that it sets is there, and somebody goes by it."""

from __future__ import annotations

import pytest

from flurm.config import Config, ConfigError, Machine, NodeConfig, PartitionConfig, SlurmdConfig, load, settings, show
from flurm.config.reading import site_settings, value_of
from flurm.config.render import render_slurm_conf
from flurm.config.site_settings import SiteSettings
from flurm.config.slurmconf import SLURM_CONF, State
from flurm.config.slurmconf.keys import RELEASES
from flurm.config.slurmconf.parameters import KEYS, PARAMETERS
from flurm.config.texts import text_in_force, with_text
from tests.config.readers import outside, reads, reads_of

HOST = Machine(hostname="box")
TOML = {
    Config: settings.CLUSTER,
    SlurmdConfig: settings.SLURMD,
    NodeConfig: settings.NODE,
    PartitionConfig: settings.PARTITION,
}
SETS = {"NodeName": NodeConfig, "DownNodes": NodeConfig, "PartitionName": PartitionConfig, "NodeSet": PartitionConfig}
WHILE_LOADING = {"sockets_per_board"}
"""Settings that are none of their own: others are made of them."""

ROWS = [(key, Config) for key in SLURM_CONF.keys if key.name not in KEYS]
ROWS += [(key, SETS[name]) for name, record in SLURM_CONF.records.items() for key in record.keys]


def test_somebody_goes_by_every_setting_of_a_key_that_is_documented_as_acted_on():
    acted_on = {(record.__name__, key.sets) for key, record in ROWS if key.state is State.ACTS}
    acted_on |= {("Config", each.sets) for each in PARAMETERS if each.sets and each.state is State.ACTS}
    assert {each for each in acted_on - reads() if each[1] not in WHILE_LOADING} == set()


def test_every_setting_of_a_key_is_an_attribute_of_its_record():
    strays = {key.sets for key, record in ROWS if key.sets and key.sets not in record.__struct_fields__}
    assert strays - WHILE_LOADING == set()


def test_somebody_goes_by_every_key_of_flurm_toml_or_slurm_conf_md_says_that_nobody_does():
    keys = {(record.__name__, key.target) for record, every in TOML.items() for key in every}
    said = {(record.__name__, key.sets) for key, record in ROWS if key.state is not State.ACTS}
    words = {("Config", key.sets) for key in SLURM_CONF.keys if key.name in KEYS}
    assert {each for each in keys - reads() - said - words if each[1] not in WHILE_LOADING} == set()


def test_nobody_outside_reads_the_texts_of_slurm_conf():
    assert [str(path) for path in outside() if ("Config", "slurm") in reads_of(path)] == []


def test_what_slurm_conf_leaves_out_has_the_default_of_its_row():
    texts = {
        key.name: key.default_in(RELEASES[-1]) for key in SLURM_CONF.keys if key.sets in SiteSettings.__struct_fields__
    }
    usual = SiteSettings()
    for name, value in site_settings(texts, SiteSettings.__struct_fields__).items():
        assert getattr(usual, name) in (value, None), name


def test_a_setting_written_as_text_is_read_as_the_same_setting():
    config = load(None, machine=HOST, overrides={"over_time_limit": "unlimited", "job_submit_plugins": ["lua"]})
    for key in SLURM_CONF.keys:
        if key.sets in Config.__struct_fields__ and (text := text_in_force(config, key)) is not None:
            assert value_of(key, text) == getattr(config, key.sets), key.name


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("PrologEpilogTimeout = 'soon'", "slurm.PrologEpilogTimeout = 'soon': expected a whole number from 0 to 65535"),
        ("SuspendTime = 'later'", "slurm.SuspendTime = 'later': expected seconds, \"[days-]hours:minutes:seconds\""),
        ("PrologFlags = ['Alloc', 'Aloc']", "slurm.PrologFlags = ['Alloc', 'Aloc']: expected one or more of Alloc"),
        ("TCPTimeout = 3", "slurm.TCPTimeout = 3: not allowed in [flurm.slurm]; set tcp_timeout under [flurm]"),
        (
            "StateSaveLocation = '/x'",
            "slurm.StateSaveLocation = '/x': not allowed in [flurm.slurm]; set state_dir under [flurm]",
        ),
        (
            "AuthInfo = 'ttl=3'",
            "slurm.AuthInfo = 'ttl=3': not allowed in [flurm.slurm]; set munge_socket and munge_ttl under [flurm]",
        ),
    ],
)
def test_a_bad_text_in_flurm_toml_is_refused_with_its_place(tmp_path, text, message):
    path = tmp_path / "flurm.toml"
    path.write_text(f"[flurm]\n[flurm.slurm]\n{text}\n")
    with pytest.raises(ConfigError) as refused:
        load(path, machine=HOST)
    assert str(refused.value).startswith(f"{path}:3: {message}")


def test_flurm_toml_overrides_words_of_a_sites_key(tmp_path):
    site = "SchedulerParameters=enable_user_top\nSlurmctldParameters=allow_user_triggers\nNodeName=a\n"
    (tmp_path / "slurm.conf").write_text(site)
    own = 'scheduler_parameters = "max_switch_wait=7"\n[flurm.slurm]\nSlurmctldParameters = "reboot_from_controller"\n'
    (tmp_path / "flurm.toml").write_text(f'[flurm]\nslurm_conf = "slurm.conf"\n{own}')
    config = load(tmp_path / "flurm.toml", machine=HOST)
    assert (config.enable_user_top, config.max_switch_wait) == (False, 7)
    assert (config.allow_user_triggers, config.reboot_from_controller) == (False, True)


def test_a_word_with_a_bad_value_is_told_and_what_holds_instead(tmp_path):
    (tmp_path / "slurm.conf").write_text("NodeName=a\nSchedulerParameters=max_switch_wait=soon,enable_user_top\n")
    config = load(None, machine=HOST, overrides={"slurm_conf": str(tmp_path / "slurm.conf")})
    assert (config.max_switch_wait, config.enable_user_top) == (300, True)
    assert config.warnings[0].startswith(f"{tmp_path}/slurm.conf:2: max_switch_wait=soon: expected a whole number")


def test_a_word_of_flurm_toml_with_a_bad_value_is_told_with_its_line(tmp_path):
    (tmp_path / "flurm.toml").write_text('[flurm]\n\nscheduler_parameters = "max_switch_wait=soon"\n')
    (warning,) = load(tmp_path / "flurm.toml", machine=HOST).warnings
    assert warning.startswith(f"{tmp_path}/flurm.toml:3: scheduler_parameters: max_switch_wait=soon: expected a whole")


def test_a_text_changed_while_it_runs_changes_what_is_shown_and_the_setting():
    config = with_text(Config(slurm={"SuspendExcNodes": "n1"}), "PrivateData", "jobs")
    assert (config.private_data, show.values(config)["private_data"]) == ({"jobs"}, 1)
    config = with_text(config, "PrivateData", "")
    assert (config.private_data, config.suspend_exc_nodes) == (frozenset(), ("n1",))


def test_a_number_of_32_bits_without_a_limit_is_shown_as_the_largest():
    shown = show.values(Config(slurm={"PriorityWeightAge": "unlimited", "UnkillableStepTimeout": "unlimited"}))
    assert (shown["priority_weight_age"], shown["unkillable_timeout"]) == (0xFFFFFFFF, 0xFFFF)


def _with_table(tmp_path, text: str, own: str = "") -> Config:
    (tmp_path / "flurm.toml").write_text(f"[flurm]\n{own}\n[flurm.slurm]\n{text}\n")
    return load(tmp_path / "flurm.toml", machine=HOST)


@pytest.mark.parametrize(
    ("name", "own", "value"),
    [
        ("PropagatePrioProcess", "propagate_prio_process", 2),
        ("PropagateResourceLimits", "propagate_resource_limits", "CORE"),
        ("PropagateResourceLimitsExcept", "propagate_resource_limits_except", "MEMLOCK"),
        ("VSizeFactor", "vsize_factor", 110),
    ],
)
def test_what_the_first_release_took_under_slurms_name_counts_though_it_has_a_key_now(tmp_path, name, own, value):
    config = _with_table(tmp_path, f"{name} = {value!r}")
    assert getattr(config, own) == value
    assert f"\n{name}={value}\n" in render_slurm_conf(config, for_client=False)


def test_the_key_of_flurm_toml_wins_over_slurms_name_for_it(tmp_path):
    config = _with_table(tmp_path, "VSizeFactor = 110", own="vsize_factor = 120")
    assert (config.vsize_factor, config.slurm) == (120, {})


@pytest.mark.parametrize("name", ["ControlMachine", "ControlAddr", "BackupController", "BackupAddr"])
def test_older_names_of_controllers_are_passed_over_as_by_the_first_release(tmp_path, name):
    config = _with_table(tmp_path, f"{name} = 'head'")
    assert (config.controllers, config.slurm) == ((), {})
    assert any(name in each and "this key is ignored" in each for each in config.warnings)
