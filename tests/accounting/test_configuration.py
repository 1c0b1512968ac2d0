"""slurmdbd.conf, and who keeps accounts by slurm.conf."""

import pytest
import sqlalchemy as sa

from flurm.accounting.errors import Away
from flurm.accounting.importing.taking_over import take_over
from flurm.config import Config, ConfigError
from flurm.config.accounting import keeper_of
from flurm.config.ages import ages
from flurm.config.slurmconf import State
from flurm.config.slurmdbd import SLURMDBD_CONF, load_slurmdbd_conf
from tests.accounting.office import REPO
from tests.ports import free_ports


def read(directory, text, mode=0o600):
    file = directory / "slurmdbd.conf"
    file.write_text(text)
    file.chmod(mode)
    return load_slurmdbd_conf(str(file)).config


def test_a_sites_file_is_read(tmp_path):
    text = "dbdhost=a\nDbdPort=7031\nStorageHost=db\nStoragePort=1\nStoragePass=p@ss/%:\nStorageParameters=SSL_CA=/ca\n"
    config = read(tmp_path, f"{text}PurgeJobAfter=12\nArchiveJobs=yes\nPurgeStepAfter=2day\nDefaultQOS=x\n")
    url = sa.make_url(config.accounting_url)
    assert (url.host, url.port, url.password, url.query, config.slurmctld_port) == (
        "db",
        1,
        "p@ss/%:",
        {"ssl_ca": "/ca"},
        7031,
    )
    assert config.accounting_purge == ages({"job": "12 months, archive", "step": "2 days"})
    assert config.warnings[0].endswith("DefaultQOS is ignored because flurmdbd does not support it")


@pytest.mark.parametrize(
    ("text", "mode", "said"),
    [
        ("DbdPort=1", 0o600, "DbdHost"),
        ("DbdHost=a", 0o644, "chmod 600"),
        ("DbdHost=a\nPurgeJobAfter=2weeks", 0o600, "hours, days or months"),
        ("DbdHost=a\nArchiveScript=/x", 0o600, "does not support this setting"),
        ("DbdHots=a", 0o600, "DbdHost"),
    ],
)
def test_what_is_wrong_with_it_is_said(tmp_path, text, mode, said):
    with pytest.raises(ConfigError, match=said):
        read(tmp_path, text, mode)


@pytest.mark.parametrize("line", ["DisableCoordDBD=false", "DisableCoordDBD=0", "TLSType=none", "DisableRollups=False"])
def test_what_is_switched_off_is_not_missed(tmp_path, line):
    assert read(tmp_path, f"DbdHost=a\n{line}\n").warnings == ()


def test_the_page_names_every_key_that_makes_a_difference():
    page = (REPO / "docs/administration/flurmdbd.md").read_text()
    assert [key.name for key in SLURMDBD_CONF.keys if key.state is not State.ACCEPTED and key.name not in page] == []


@pytest.mark.parametrize(
    ("kind", "port", "keeper"),
    [("none", 6817, "nobody"), ("slurmdbd", 6817, "controllers"), ("slurmdbd", 6819, "daemon")],
)
def test_slurm_conf_says_who_keeps_accounts(kind, port, keeper):
    texts = {"AccountingStorageType": f"accounting_storage/{kind}", "AccountingStoragePort": str(port)}
    assert keeper_of(Config(slurm=texts)) == keeper


@pytest.mark.parametrize("url", ["secret", "sqlite:////secret", "mariadb://me:secret@127.0.0.1:{}/db"])
def test_a_database_that_is_not_there_is_told_of_without_its_password(url):
    with pytest.raises(Away) as refusal:
        take_over(url.format(*free_ports(1)), None, int)
    assert "secret" not in str(refusal.value)
