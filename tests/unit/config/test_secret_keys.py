"""Secrets stay out of the configuration that every user can read."""

import pytest
import sqlalchemy as sa

from flurm.config import ConfigError, load
from flurm.config.managed.cache import DEFAULT_TEXT, ClusterConfig
from flurm.config.managed.editing import set_key
from flurm.config.managed.rules import check_cluster_text
from flurm.config.managed.secret_keys import SECRET_KEYS, hide_secret
from flurm.config.settings import CLUSTER
from flurm.config.slurmconf import SLURM_CONF

EXPOSED = set_key(DEFAULT_TEXT, "accounting_url", "postgresql://flurm:xy/zzy@localhost/db")


@pytest.mark.parametrize(
    ("key", "value"),
    [
        *(("accounting_url", f"postgresql://u:{word}@db/d") for word in ("xyzzy", "xy/zzy", "xy zzy", "x@y", "x?y#z")),
        *(
            ("accounting_url", f"postgresql://u@db/d?sslmode=require&{name}=xyzzy")
            for name in ("password", "sslpassword", "pass%77ord", "oauth_client_secret", "scram_client_key")
        ),
        ("accounting_url", "postgresql://db/d?conninfo=password%3Dxyzzy"),
        ("accounting_url", "postgresql://u:xyzzy/d"),
        ("accounting_url", "mariadb://u@db/d?ssl_key_password=xyzzy"),
        ("AccountingStoragePass", "xyzzy"),
        ("JobCompPass", '["xyzzy"]'),
        ("JobCompParams", "sasl.password=xyzzy"),
        ("JobCompLoc", "https://u:xy/zzy@search/slurm"),
        ("JobCompLoc", "https://search/slurm?token=xyzzy"),
    ],
)
def test_secret_is_refused_without_being_quoted(key, value):
    with pytest.raises(ConfigError, match="must not contain a secret") as refusal:
        check_cluster_text(set_key(DEFAULT_TEXT, key, value))
    assert "zzy" not in str(refusal.value)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("accounting_url", "postgresql://u@[::1]:5432/d?passfile=/etc/pgpass&sslkey=/etc/key"),
        ("accounting_url", "sqlite:////srv/a:b@c/db"),
        ("JobCompPassScript", "/bin/secret"),
        ("oidc_user_map.compass", "alice"),
    ],
)
def test_value_without_a_secret_is_accepted(key, value):
    text = set_key(DEFAULT_TEXT, key, value)
    check_cluster_text(text)
    assert not any("a secret" in warning for warning in load(None, cluster=ClusterConfig(text)).warnings)


@pytest.mark.parametrize("error", [ValueError, sa.exc.ArgumentError])
@pytest.mark.parametrize(
    ("value", "shown"),
    [("postgresql://u:xyzzy/d", "(hidden)"), ("host=db password=xyzzy", "(hidden)"), ("host=db", "host=db")],
)
def test_unparsable_url_is_judged_alike_whichever_error_sqlalchemy_raises(monkeypatch, error, value, shown):
    def refuse(url):
        raise error(url)

    monkeypatch.setattr(sa, "make_url", refuse)
    assert hide_secret("accounting_url", value) == shown


def test_declared_keys_exist_and_include_every_password_key():
    known = {(key.name,) for key in CLUSTER} | {("slurm", key.name.lower()) for key in SLURM_CONF.keys}
    assert {path for path in known if path[-1].endswith(("pass", "password", "secret"))} <= SECRET_KEYS.keys() <= known


def test_stored_secret_still_loads_with_a_warning():
    config = load(None, cluster=ClusterConfig(EXPOSED))
    [warning] = [warning for warning in config.warnings if "flurm config unset accounting_url" in warning]
    assert "xy/zzy" in config.accounting_url
    assert "zzy" not in warning


def test_stored_secret_may_stay_but_not_be_replaced():
    check_cluster_text(set_key(EXPOSED, "kill_wait", "5"), EXPOSED)
    with pytest.raises(ConfigError, match="must not contain a secret"):
        check_cluster_text(EXPOSED.replace("zzy", "new"), EXPOSED)
