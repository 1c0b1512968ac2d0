"""Tests of slurmdbd.conf parsing and of how slurm.conf selects the accounting backend."""

import traceback

import pytest
import sqlalchemy as sa

from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.history.database import create_engine
from flurm.accounting.importing.importer import import_slurmdbd
from flurm.config import Config, ConfigError
from flurm.config.accounting import accounting_backend
from flurm.config.purge_ages import parse_purge_ages
from flurm.config.slurmconf import Support
from flurm.config.slurmdbd import SLURMDBD_CONF, load_slurmdbd_conf
from tests.support.accounting.sandbox import REPO
from tests.support.ports import free_ports


def load_conf(directory, text, mode=0o600):
    """Write `text` to a slurmdbd.conf and return the parsed configuration."""
    file = directory / "slurmdbd.conf"
    file.write_text(text)
    file.chmod(mode)
    return load_slurmdbd_conf(str(file)).config


def test_typical_slurmdbd_conf_is_parsed(tmp_path):
    text = "dbdhost=a\nDbdPort=7031\nStorageHost=db\nStoragePort=1\nStoragePass=p@ss/%:\nStorageParameters=SSL_CA=/ca\n"
    config = load_conf(tmp_path, f"{text}PurgeJobAfter=12\nArchiveJobs=yes\nPurgeStepAfter=2day\nDefaultQOS=x\n")
    url = sa.make_url(config.accounting_url)
    assert (url.host, url.port, url.password, url.query, config.slurmctld_port) == (
        "db",
        1,
        "p@ss/%:",
        {"ssl_ca": "/ca"},
        7031,
    )
    assert config.accounting_purge == parse_purge_ages({"job": "12 months, archive", "step": "2 days"})
    assert config.warnings[0].endswith("DefaultQOS is ignored because flurmdbd does not support it")


@pytest.mark.parametrize(
    ("text", "mode", "message"),
    [
        ("DbdPort=1", 0o600, "DbdHost"),
        ("DbdHost=a", 0o644, "chmod 600"),
        ("DbdHost=a\nPurgeJobAfter=2weeks", 0o600, "hours, days or months"),
        ("DbdHost=a\nArchiveScript=/x", 0o600, "does not support this setting"),
        ("DbdHots=a", 0o600, "DbdHost"),
    ],
)
def test_invalid_slurmdbd_conf_error_names_the_problem(tmp_path, text, mode, message):
    with pytest.raises(ConfigError, match=message):
        load_conf(tmp_path, text, mode)


@pytest.mark.parametrize("line", ["DisableCoordDBD=false", "DisableCoordDBD=0", "TLSType=none", "DisableRollups=False"])
def test_disabled_unsupported_setting_gives_no_warning(tmp_path, line):
    assert load_conf(tmp_path, f"DbdHost=a\n{line}\n").warnings == ()


def test_docs_mention_every_significant_key():
    page = (REPO / "docs/reference/slurm-conf.md").read_text()
    assert [key.name for key in SLURMDBD_CONF.keys if key.state is not Support.NO_EFFECT and key.name not in page] == []


@pytest.mark.parametrize(
    ("kind", "port", "backend"),
    [("none", 6817, "nobody"), ("slurmdbd", 6817, "controllers"), ("slurmdbd", 6819, "daemon")],
)
def test_slurm_conf_selects_accounting_backend(kind, port, backend):
    settings = {"AccountingStorageType": f"accounting_storage/{kind}", "AccountingStoragePort": str(port)}
    assert accounting_backend(Config(slurm=settings)) == backend


@pytest.mark.parametrize("url", ["secret", "sqlite:////secret", "mariadb://me:secret@127.0.0.1:{}/db"])
def test_unreachable_database_error_hides_password(url):
    with pytest.raises(AccountingUnavailableError) as error:
        import_slurmdbd(url.format(*free_ports(1)), None, int)
    assert "secret" not in str(error.value)


def test_only_unsupported_parameters_give_a_warning(tmp_path):
    config = load_conf(tmp_path, "DbdHost=a\nParameters=preservecaseuser,PreserveCaseResource\n")
    assert config.preserve_case_user
    assert ["Parameters=PreserveCaseResource is ignored" in text for text in config.warnings] == [True]


@pytest.mark.parametrize("url", ["postgresql://u:xyzzy/d", "mariadb://u:xyzzy@db:port/d"])
def test_database_url_with_a_bad_port_is_refused_without_its_password(url):
    with pytest.raises(AccountingUnavailableError, match=r"port.* must be a number") as refusal:
        create_engine(url)
    assert "xyzzy" not in "".join(traceback.format_exception(refusal.value))
