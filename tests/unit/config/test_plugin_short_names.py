"""Tests of plugin names without their type prefix, where slurmctld 24.11 was observed to accept them."""

import pytest

from flurm.config import ConfigError, render_slurm_conf
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.parser import parse_text
from flurm.config.slurmdbd import SLURMDBD_CONF
from tests.support.config.auth_helpers import load_config

SHORT = [
    ("AuthType", "munge", "auth/munge"),
    ("AuthType", "slurm", "auth/slurm"),
    ("CredType", "munge", "cred/munge"),
    ("CredType", "none", "cred/none"),
    ("TaskPlugin", "none", "task/none"),
    ("TaskPlugin", "affinity,task/cgroup", "task/affinity,task/cgroup"),
    ("BurstBufferType", "lua", "burst_buffer/lua"),
    ("NamespaceType", "tmpfs", "namespace/tmpfs"),
    ("JobContainerType", "tmpfs", "job_container/tmpfs"),
    ("AccountingStorageType", "none", "accounting_storage/none"),
    ("JobCompType", "none", "jobcomp/none"),
    ("SwitchType", "none", "switch/none"),
    ("AcctGatherProfileType", "none", "acct_gather_profile/none"),
    ("PrioritySiteFactorPlugin", "none", "site_factor/none"),
    ("CliFilterPlugins", "none", "cli_filter/none"),
    ("TLSType", "none", "tls/none"),
]


@pytest.mark.parametrize(("key", "short", "full"), SHORT)
def test_short_name_expands_to_full_name(key, short, full):
    assert parse_text(f"{key}={short}", SLURM_CONF).require_valid().effective_settings()[key].value == full


def test_generated_conf_uses_full_names_required_by_22_05(tmp_path):
    site = load_config(tmp_path, slurm_conf="AuthType=munge\nCredType=munge\n")
    assert {"AuthType=auth/munge", "CredType=cred/munge"} <= set(render_slurm_conf(site).splitlines())


def test_flurm_toml_and_slurmdbd_conf_accept_short_names(tmp_path):
    assert load_config(tmp_path, '[flurm.slurm]\nTaskPlugin = "none"').task_plugin == "task/none"
    assert (
        parse_text("AuthType=munge", SLURMDBD_CONF).require_valid().effective_settings()["AuthType"].value
        == "auth/munge"
    )


@pytest.mark.parametrize("line", ["AuthType=kerberos", "AccountingStorageType=slurmdbd", "SchedulerType=builtin"])
def test_name_rejected_by_slurmctld_is_reported_as_written(line):
    with pytest.raises(ConfigError, match=line.partition("=")[2]) as error:
        parse_text(line, SLURM_CONF).require_valid()
    assert "auth/kerberos" not in str(error.value)
