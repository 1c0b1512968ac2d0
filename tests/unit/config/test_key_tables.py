"""Consistency tests of the configuration key tables: each key's setting exists, and some code uses it."""

from collections import Counter

import pytest

from flurm.config import Config, ConfigError, Machine, NodeConfig, PartitionConfig, SlurmdConfig, load, settings, show
from flurm.config.effective_values import effective_text, with_slurm_setting
from flurm.config.render import render_slurm_conf
from flurm.config.site_settings import SiteSettings
from flurm.config.slurm_values import parse_key_value, parse_site_settings
from flurm.config.slurmconf import SLURM_CONF, Support
from flurm.config.slurmconf.companions import COMPANIONS
from flurm.config.slurmconf.keys import RELEASES
from flurm.config.slurmconf.parameters import OPTION_LIST_KEYS, PARAMETERS
from tests.support.config.setting_reads import all_setting_reads, product_modules, setting_reads_in

HOST = Machine(hostname="box")
TOML = {
    Config: settings.CLUSTER,
    SlurmdConfig: settings.SLURMD,
    NodeConfig: settings.NODE,
    PartitionConfig: settings.PARTITION,
}
RECORD_BY_LINE_KEY = {
    "NodeName": NodeConfig,
    "PowerAction": Config,
    "DownNodes": NodeConfig,
    "PartitionName": PartitionConfig,
    "NodeSet": PartitionConfig,
}
LOAD_TIME_ONLY = {"exclusive", "node_features_plugins", "sockets_per_board"}
"""Settings that only the loader reads, to derive others from them."""

ROWS = [(key, Config) for key in SLURM_CONF.keys if key.name not in OPTION_LIST_KEYS]
ROWS += [(key, RECORD_BY_LINE_KEY[name]) for name, record in SLURM_CONF.records.items() for key in record.keys]


def test_every_implemented_key_is_read_by_code():
    implemented = {(record.__name__, key.setting) for key, record in ROWS if key.state is Support.SUPPORTED}
    implemented |= {
        ("Config", entry.setting) for entry in PARAMETERS if entry.setting and entry.state is Support.SUPPORTED
    }
    assert {entry for entry in implemented - all_setting_reads() if entry[1] not in LOAD_TIME_ONLY} == set()


def test_no_table_has_duplicate_rows():
    names = [(row.key, row.name.lower()) for row in PARAMETERS]
    for grammar in (SLURM_CONF, *COMPANIONS):
        for kind, table in {"": grammar, **grammar.records}.items():
            names += [(grammar.file, kind, name.lower()) for name in table.names()]
    assert [name for name, count in Counter(names).items() if count > 1] == []


def test_every_key_maps_to_record_attribute():
    unmapped = {key.setting for key, record in ROWS if key.setting and key.setting not in record.__struct_fields__}
    assert unmapped - LOAD_TIME_ONLY == set()


def test_every_toml_key_is_read_or_documented_as_unused():
    keys = {(record.__name__, key.target) for record, table in TOML.items() for key in table}
    documented_unused = {(record.__name__, key.setting) for key, record in ROWS if key.state is not Support.SUPPORTED}
    parameter_lists = {("Config", key.setting) for key in SLURM_CONF.keys if key.name in OPTION_LIST_KEYS}
    assert {
        entry
        for entry in keys - all_setting_reads() - documented_unused - parameter_lists
        if entry[1] not in LOAD_TIME_ONLY
    } == set()


def test_raw_slurm_conf_values_are_read_only_in_config_package():
    assert [str(path) for path in product_modules() if ("Config", "slurm") in setting_reads_in(path)] == []


def test_omitted_key_has_default_from_its_table_row():
    texts = {
        key.name: key.default_in(RELEASES[-1])
        for key in SLURM_CONF.keys
        if key.setting in SiteSettings.__struct_fields__
    }
    defaults = SiteSettings()
    for name, value in parse_site_settings(texts, SiteSettings.__struct_fields__).items():
        assert getattr(defaults, name) in (value, None), name


def test_setting_round_trips_through_text():
    config = load(None, machine=HOST, overrides={"over_time_limit": "unlimited", "job_submit_plugins": ["lua"]})
    for key in SLURM_CONF.keys:
        if key.setting in Config.__struct_fields__ and (text := effective_text(config, key)) is not None:
            assert parse_key_value(key, text) == getattr(config, key.setting), key.name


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
def test_invalid_slurm_table_value_error_has_location(tmp_path, text, message):
    path = tmp_path / "flurm.toml"
    path.write_text(f"[flurm]\n[flurm.slurm]\n{text}\n")
    with pytest.raises(ConfigError) as error:
        load(path, machine=HOST)
    assert str(error.value).startswith(f"{path}:3: {message}")


def test_flurm_toml_replaces_parameter_lists_of_slurm_conf(tmp_path):
    conf = "SchedulerParameters=enable_user_top\nSlurmctldParameters=allow_user_triggers\nNodeName=a\n"
    (tmp_path / "slurm.conf").write_text(conf)
    toml = 'scheduler_parameters = "max_switch_wait=7"\n[flurm.slurm]\nSlurmctldParameters = "reboot_from_controller"\n'
    (tmp_path / "flurm.toml").write_text(f'[flurm]\nslurm_conf = "slurm.conf"\n{toml}')
    config = load(tmp_path / "flurm.toml", machine=HOST)
    assert (config.enable_user_top, config.max_switch_wait) == (False, 7)
    assert (config.allow_user_triggers, config.reboot_from_controller) == (False, True)


def test_invalid_parameter_value_warns_and_uses_default(tmp_path):
    (tmp_path / "slurm.conf").write_text("NodeName=a\nSchedulerParameters=max_switch_wait=soon,enable_user_top\n")
    config = load(None, machine=HOST, overrides={"slurm_conf": str(tmp_path / "slurm.conf")})
    assert (config.max_switch_wait, config.enable_user_top) == (300, True)
    assert config.warnings[0].startswith(f"{tmp_path}/slurm.conf:2: max_switch_wait=soon: expected a whole number")


def test_invalid_toml_parameter_warning_has_line_number(tmp_path):
    (tmp_path / "flurm.toml").write_text('[flurm]\n\nscheduler_parameters = "max_switch_wait=soon"\n')
    (warning,) = load(tmp_path / "flurm.toml", machine=HOST).warnings
    assert warning.startswith(f"{tmp_path}/flurm.toml:3: scheduler_parameters: max_switch_wait=soon: expected a whole")


def test_runtime_change_updates_setting_and_show_config():
    config = with_slurm_setting(Config(slurm={"SuspendExcNodes": "n1"}), "PrivateData", "jobs")
    assert (config.private_data, show.config_fields(config)["private_data"]) == ({"jobs"}, 1)
    config = with_slurm_setting(config, "PrivateData", "")
    assert (config.private_data, config.suspend_exc_nodes) == (frozenset(), ("n1",))


def test_unlimited_is_shown_as_maximum_integer():
    values = show.config_fields(Config(slurm={"PriorityWeightAge": "unlimited", "UnkillableStepTimeout": "unlimited"}))
    assert (values["priority_weight_age"], values["unkillable_timeout"]) == (0xFFFFFFFF, 0xFFFF)


def _load_with_slurm_table(tmp_path, text: str, flurm_lines: str = "") -> Config:
    (tmp_path / "flurm.toml").write_text(f"[flurm]\n{flurm_lines}\n[flurm.slurm]\n{text}\n")
    return load(tmp_path / "flurm.toml", machine=HOST)


@pytest.mark.parametrize(
    ("name", "attribute", "value"),
    [
        ("PropagatePrioProcess", "propagate_prio_process", 2),
        ("PropagateResourceLimits", "propagate_resource_limits", "CORE"),
        ("PropagateResourceLimitsExcept", "propagate_resource_limits_except", "MEMLOCK"),
        ("VSizeFactor", "vsize_factor", 110),
    ],
)
def test_slurm_names_accepted_by_first_release_still_work(tmp_path, name, attribute, value):
    config = _load_with_slurm_table(tmp_path, f"{name} = {value!r}")
    assert getattr(config, attribute) == value
    assert f"\n{name}={value}\n" in render_slurm_conf(config, for_client=False)


def test_native_key_overrides_its_slurm_name(tmp_path):
    config = _load_with_slurm_table(tmp_path, "VSizeFactor = 110", flurm_lines="vsize_factor = 120")
    assert (config.vsize_factor, config.slurm.get("VSizeFactor")) == (120, None)


@pytest.mark.parametrize("name", ["ControlMachine", "ControlAddr", "BackupController", "BackupAddr"])
def test_legacy_controller_keys_are_ignored_as_in_first_release(tmp_path, name):
    config = _load_with_slurm_table(tmp_path, f"{name} = 'head'")
    assert (config.controllers, config.slurm.get(name)) == ((), None)
    assert any(name in warning and "this key is ignored" in warning for warning in config.warnings)
