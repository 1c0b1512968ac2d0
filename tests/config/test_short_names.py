"""Plugins that are named without their kind, as far as slurmctld 24.11 was seen to start with them."""

import pytest

from flurm.config import ConfigError, render_slurm_conf
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.parser import parse
from flurm.config.slurmdbd import SLURMDBD_CONF
from tests.config.test_auth import config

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
def test_a_short_name_means_the_full_one(key, short, full):
    assert parse(f"{key}={short}", SLURM_CONF).checked().last()[key].value == full


def test_clients_are_told_full_names_which_alone_22_05_takes(tmp_path):
    site = config(tmp_path, slurm_conf="AuthType=munge\nCredType=munge\n")
    assert {"AuthType=auth/munge", "CredType=cred/munge"} <= set(render_slurm_conf(site).splitlines())


def test_the_other_files_take_them_too(tmp_path):
    assert config(tmp_path, '[flurm.slurm]\nTaskPlugin = "none"').task_plugin == "task/none"
    assert parse("AuthType=munge", SLURMDBD_CONF).checked().last()["AuthType"].value == "auth/munge"


@pytest.mark.parametrize("line", ["AuthType=kerberos", "AccountingStorageType=slurmdbd", "SchedulerType=builtin"])
def test_what_slurmctld_does_not_start_with_is_refused_as_it_was_written(line):
    with pytest.raises(ConfigError, match=line.partition("=")[2]) as refused:
        parse(line, SLURM_CONF).checked()
    assert "auth/kerberos" not in str(refused.value)
