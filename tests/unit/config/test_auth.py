"""Tests of the authentication plugins and keys that a configuration selects, and of the errors for invalid ones."""

from pathlib import Path

import pytest

from flurm.config import (
    ConfigError,
    create_authenticator,
    create_signer,
    load_jwt_key,
    render_slurm_conf,
)
from protocol.auth import MungeKey, NoneSigner, Signer, TokenKey, TokenSigner
from tests.support.config.auth_helpers import load_config, write_key


def auth_error(tmp_path: Path, text: str = "", slurm_conf: str | None = None) -> str:
    """Return the message of the error that setting up authentication must raise."""
    with pytest.raises(ConfigError) as error:
        create_authenticator(load_config(tmp_path, text, slurm_conf), user_ids=lambda name: None)
    return str(error.value)


def test_default_is_munge_without_jwt(tmp_path):
    write_key(tmp_path / "munge.key", b"m" * 64)
    authority = create_authenticator(
        load_config(tmp_path, 'munge_key = "munge.key"\nmunge_ttl = 60'), user_ids=lambda name: None
    )
    assert isinstance(authority.signer, Signer) and authority.signer.ttl_s == 60
    assert authority.jwt_key is None and isinstance(authority.launch_key, MungeKey)


@pytest.mark.parametrize("key_setting", ["", 'jwt_key = "jwt_hs256.key"'])
def test_node_uses_jwt_key_if_present_but_never_creates_it(tmp_path, key_setting):
    write_key(tmp_path / "munge.key", b"m" * 64)
    config = load_config(tmp_path, f'munge_key = "munge.key"\nauth_alt_types = ["jwt"]\n{key_setting}')
    assert create_authenticator(config, user_ids=lambda name: None, is_node=True).jwt_key is None
    (tmp_path / "state").mkdir()
    write_key(tmp_path / ("" if key_setting else "state") / "jwt_hs256.key", b"j" * 32)
    assert create_authenticator(config, user_ids=lambda name: None, is_node=True).jwt_key.secret == b"j" * 32


def test_auth_slurm_requires_configured_key_and_signs_launches_with_it(tmp_path):
    config = load_config(tmp_path, 'auth_type = "slurm"\nslurm_key = "state/slurm.key"')
    with pytest.raises(ConfigError, match="slurm_key"):
        create_signer(config)
    (tmp_path / "state").mkdir()
    write_key(tmp_path / "state/slurm.key", b"s" * 32)
    authority = create_authenticator(config, user_ids=lambda name: None)
    assert isinstance(authority.signer, TokenSigner) and isinstance(authority.launch_key, TokenKey)
    assert "CredType=auth/slurm\n" in render_slurm_conf(config)


def test_slurm_key_is_found_next_to_slurm_conf_and_credtype_selects_launch_key(tmp_path, monkeypatch):
    monkeypatch.setattr("flurm.config.munge_key.SYSTEM_KEY", str(tmp_path / "none"))
    write_key(tmp_path / "slurm.key", b"s" * 64)
    plain = create_authenticator(load_config(tmp_path, slurm_conf="AuthType=auth/slurm\n"), user_ids=lambda name: None)
    assert isinstance(plain.signer, TokenSigner) and plain.launch_key is None
    tokens = load_config(tmp_path, slurm_conf="AuthType=auth/slurm\nCredType=cred/slurm\n")
    assert isinstance(create_authenticator(tokens, user_ids=lambda name: None).launch_key, TokenKey)


@pytest.mark.parametrize(
    ("auth", "cred", "is_unsigned"),
    [("none", "none", True), ("none", "munge", False), ("slurm", "munge", False), ("slurm", "none", False),
     ("munge", "none", False)],
)  # fmt: skip
def test_launches_are_signed_with_munge_unless_auth_and_cred_are_none(tmp_path, auth, cred, is_unsigned):
    write_key(tmp_path / "key", b"k" * 64)
    text = f'auth_type = "{auth}"\ncred_type = "{cred}"\nmunge_key = "key"\nslurm_key = "key"'
    config = load_config(tmp_path, f'{text}\nslurmctld_host = "127.0.0.1"')
    authority = create_authenticator(config, user_ids=lambda name: None)
    assert isinstance(authority.launch_signer, NoneSigner if is_unsigned else Signer)
    assert authority.trusts_unsigned_launches == is_unsigned == ("CredType=cred/none" in render_slurm_conf(config))


def test_jwt_key_path_is_read_from_slurm_conf(tmp_path):
    (tmp_path / "jwt.key").write_bytes(b"j" * 32)
    text = f"AuthAltTypes=auth/jwt\nAuthAltParameters=jwt_key={tmp_path}/jwt.key\n"
    key = load_jwt_key(load_config(tmp_path, slurm_conf=text))
    assert key is not None and key.secret == b"j" * 32


def test_token_creation_limits_are_read_from_either_file(tmp_path):
    from_slurm_conf = load_config(
        tmp_path, slurm_conf="AuthAltParameters=disable_token_creation,max_token_lifespan=600\n"
    )
    from_toml = load_config(tmp_path, "disable_token_creation = true\nmax_token_lifespan = 600")
    for config in (from_slurm_conf, from_toml):
        assert (config.disable_token_creation, config.max_token_lifespan) == (True, 600)
    for invalid in ("soon", "0", "-5"):
        unlimited = load_config(tmp_path, slurm_conf=f"AuthAltParameters=max_token_lifespan={invalid}\n")
        assert unlimited.max_token_lifespan == 0
        assert (
            f"slurm.conf:5: max_token_lifespan={invalid}: expected a number of seconds; token lifetime is not limited"
            in unlimited.warnings[0]
        )


def test_jwt_key_in_state_save_location_is_used_as_is(tmp_path):
    config = load_config(tmp_path, slurm_conf=f"AuthAltTypes=auth/jwt\nStateSaveLocation={tmp_path}/ctld\n")
    (tmp_path / "ctld").mkdir()
    write_key(tmp_path / "ctld/jwt_hs256.key", b"k\n", 0o644)
    key = load_jwt_key(config)
    assert key is not None and key.secret == b"k\n"
    (tmp_path / "ctld/jwt_hs256.key").unlink()
    generated = load_jwt_key(config)
    assert generated is not None and len(generated.secret) == 128
    write_key(tmp_path / "ctld/jwt_hs256.key", b"k\n")
    reloaded = load_jwt_key(config)
    assert reloaded is not None and reloaded.secret == generated.secret, "existing tokens must stay valid"


def test_default_jwt_key_is_generated_once(tmp_path):
    config = load_config(tmp_path, 'auth_alt_types = ["jwt"]')
    first, second = load_jwt_key(config), load_jwt_key(config)
    assert first is not None and second is not None and first.secret == second.secret
    assert (tmp_path / "state/jwt_hs256.key").stat().st_mode & 0o777 == 0o600


def test_auth_slurm_generates_key_if_none_is_configured(tmp_path):
    first, second = (create_signer(load_config(tmp_path, 'auth_type = "slurm"')) for _ in range(2))
    assert isinstance(first, TokenSigner) and isinstance(second, TokenSigner)
    assert first.key.secret == second.key.secret


def test_auth_none_needs_no_key_and_is_allowed_for_non_root(tmp_path, monkeypatch):
    monkeypatch.setattr("os.getuid", lambda: 1001)
    for host in ("127.0.0.1", "0.0.0.0"):
        config = load_config(tmp_path, f'auth_type = "none"\nslurmctld_host = "{host}"')
        authority = create_authenticator(config, user_ids=lambda name: None)
        assert isinstance(authority.signer, NoneSigner) and authority.launch_key is None


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ('slurmctld_host = "0.0.0.0"', "anyone who can connect could run jobs as root"),
        ('slurmctld_host = "0.0.0.0"', "the configuration uses 0.0.0.0"),
        ('nodes = [{ name = "n1", address = "10.0.0.1" }]', "the configuration uses 10.0.0.1"),
    ],
)
def test_auth_none_is_rejected_for_root_on_network_address(tmp_path, monkeypatch, settings, message):
    monkeypatch.setattr("os.getuid", lambda: 0)
    assert message in auth_error(tmp_path, f'auth_type = "none"\n{settings}')


@pytest.mark.parametrize("host", ["localhost", "127.0.0.5", "::1"])
def test_auth_none_is_allowed_for_root_on_loopback(tmp_path, monkeypatch, host):
    monkeypatch.setattr("os.getuid", lambda: 0)
    config = load_config(tmp_path, f'auth_type = "none"\nslurmctld_host = "{host}"')
    assert isinstance(create_authenticator(config, user_ids=lambda name: None).signer, NoneSigner)


def test_invalid_auth_settings_errors_say_how_to_fix(tmp_path):
    write_key(tmp_path / "empty.key", b"")
    write_key(tmp_path / "open.key", b"s" * 32, 0o644)
    assert "expected jwt, the only supported" in auth_error(tmp_path, 'auth_alt_types = ["kerberos"]')
    assert "found 0" in auth_error(tmp_path, 'auth_type = "slurm"\nslurm_key = "empty.key"')
    assert "only its owner and group may" in auth_error(tmp_path, 'auth_type = "slurm"\nslurm_key = "open.key"')
    assert "cannot read the key" in auth_error(tmp_path, 'auth_alt_types = ["jwt"]\njwt_key = "nowhere.key"')
    assert "copy the key from another host" in auth_error(tmp_path, 'auth_type = "slurm"\nslurm_key = "nowhere.key"')
    assert "auth_type = slurm" in auth_error(tmp_path, 'auth_type = "none"\ncred_type = "slurm"')
