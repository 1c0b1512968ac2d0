"""Which plugins and keys a configuration asks for, and what is said about bad ones."""

from pathlib import Path

import pytest

from flurm.config import ConfigError, Machine, authority_of, jwt_key_of, load, render_slurm_conf, signer_of
from protocol.auth import MungeKey, NoneSigner, Signer, TokenKey, TokenSigner

HOST = Machine(hostname="ctl1", is_root=False)
SITE = "ClusterName=site\nSlurmctldHost=ctl1(127.0.0.1)\nNodeName=n1\nPartitionName=p Nodes=n1\n"


def config(tmp_path: Path, text: str = "", slurm_conf: str | None = None):
    if slurm_conf is not None:
        (tmp_path / "slurm.conf").write_text(SITE + slurm_conf)
        text += '\nslurm_conf = "slurm.conf"'
    (tmp_path / "flurm.toml").write_text(f'[flurm]\nstate_dir = "state"\n{text}\n')
    return load(tmp_path / "flurm.toml", machine=HOST)


def key_file(path: Path, secret: bytes, mode: int = 0o600) -> None:
    path.write_bytes(secret)
    path.chmod(mode)


def refusal(tmp_path: Path, text: str = "", slurm_conf: str | None = None) -> str:
    with pytest.raises(ConfigError) as refused:
        authority_of(config(tmp_path, text, slurm_conf), user_ids=lambda name: None)
    return str(refused.value)


def test_without_a_word_munge_is_used_and_no_tokens_are_taken(tmp_path):
    key_file(tmp_path / "munge.key", b"m" * 64)
    authority = authority_of(config(tmp_path, 'munge_key = "munge.key"\nmunge_ttl = 60'), user_ids=lambda name: None)
    assert isinstance(authority.signer, Signer) and authority.signer.ttl_s == 60
    assert authority.jwt_key is None and isinstance(authority.launch_key, MungeKey)


@pytest.mark.parametrize("named", ["", 'jwt_key = "jwt_hs256.key"'])
def test_a_node_takes_tokens_where_it_has_their_key_and_neither_needs_nor_makes_one(tmp_path, named):
    key_file(tmp_path / "munge.key", b"m" * 64)
    ours = config(tmp_path, f'munge_key = "munge.key"\nauth_alt_types = ["jwt"]\n{named}')
    assert authority_of(ours, user_ids=lambda name: None, is_a_node=True).jwt_key is None
    (tmp_path / "state").mkdir()
    key_file(tmp_path / ("" if named else "state") / "jwt_hs256.key", b"j" * 32)
    assert authority_of(ours, user_ids=lambda name: None, is_a_node=True).jwt_key.secret == b"j" * 32


def test_auth_slurm_wants_the_key_that_is_named_and_launches_with_tokens(tmp_path):
    ours = config(tmp_path, 'auth_type = "slurm"\nslurm_key = "state/slurm.key"')
    with pytest.raises(ConfigError, match="slurm_key"):
        signer_of(ours)
    (tmp_path / "state").mkdir()
    key_file(tmp_path / "state/slurm.key", b"s" * 32)
    authority = authority_of(ours, user_ids=lambda name: None)
    assert isinstance(authority.signer, TokenSigner) and isinstance(authority.launch_key, TokenKey)
    assert "CredType=auth/slurm\n" in render_slurm_conf(ours)


def test_the_key_of_a_site_lies_beside_its_slurm_conf_and_credtype_decides_about_launches(tmp_path, monkeypatch):
    monkeypatch.setattr("flurm.config.munge_key.SYSTEM_KEY", str(tmp_path / "none"))
    key_file(tmp_path / "slurm.key", b"s" * 64)
    plain = authority_of(config(tmp_path, slurm_conf="AuthType=auth/slurm\n"), user_ids=lambda name: None)
    assert isinstance(plain.signer, TokenSigner) and plain.launch_key is None
    tokens = config(tmp_path, slurm_conf="AuthType=auth/slurm\nCredType=cred/slurm\n")
    assert isinstance(authority_of(tokens, user_ids=lambda name: None).launch_key, TokenKey)


@pytest.mark.parametrize(
    ("auth", "cred", "is_believed"),
    [("none", "none", True), ("none", "munge", False), ("slurm", "munge", False), ("slurm", "none", False),
     ("munge", "none", False)],
)  # fmt: skip
def test_launches_are_signed_with_munge_unless_nothing_at_all_is(tmp_path, auth, cred, is_believed):
    key_file(tmp_path / "key", b"k" * 64)
    text = f'auth_type = "{auth}"\ncred_type = "{cred}"\nmunge_key = "key"\nslurm_key = "key"'
    ours = config(tmp_path, f'{text}\nslurmctld_host = "127.0.0.1"')
    authority = authority_of(ours, user_ids=lambda name: None)
    assert isinstance(authority.launch_signer, NoneSigner if is_believed else Signer)
    assert authority.believes_launches == is_believed == ("CredType=cred/none" in render_slurm_conf(ours))


def test_tokens_of_users_are_taken_with_the_key_that_slurm_conf_names(tmp_path):
    (tmp_path / "jwt.key").write_bytes(b"j" * 32)
    text = f"AuthAltTypes=auth/jwt\nAuthAltParameters=jwt_key={tmp_path}/jwt.key\n"
    key = jwt_key_of(config(tmp_path, slurm_conf=text))
    assert key is not None and key.secret == b"j" * 32


def test_who_may_have_tokens_made_and_for_how_long_is_read_from_either_file(tmp_path):
    site = config(tmp_path, slurm_conf="AuthAltParameters=disable_token_creation,max_token_lifespan=600\n")
    own = config(tmp_path, "disable_token_creation = true\nmax_token_lifespan = 600")
    for each in (site, own):
        assert (each.disable_token_creation, each.max_token_lifespan) == (True, 600)
    for odd in ("soon", "0", "-5"):
        lax = config(tmp_path, slurm_conf=f"AuthAltParameters=max_token_lifespan={odd}\n")
        assert lax.max_token_lifespan == 0
        assert (
            f"slurm.conf:5: max_token_lifespan={odd}: expected a number of seconds; token lifetime is not limited"
            in lax.warnings[0]
        )


def test_the_key_of_users_tokens_is_found_where_slurmctld_keeps_it_whatever_it_is(tmp_path):
    ours = config(tmp_path, slurm_conf=f"AuthAltTypes=auth/jwt\nStateSaveLocation={tmp_path}/ctld\n")
    (tmp_path / "ctld").mkdir()
    key_file(tmp_path / "ctld/jwt_hs256.key", b"k\n", 0o644)
    key = jwt_key_of(ours)
    assert key is not None and key.secret == b"k\n"
    (tmp_path / "ctld/jwt_hs256.key").unlink()
    made = jwt_key_of(ours)
    assert made is not None and len(made.secret) == 128
    key_file(tmp_path / "ctld/jwt_hs256.key", b"k\n")
    again = jwt_key_of(ours)
    assert again is not None and again.secret == made.secret, "tokens made with it go on holding"


def test_a_key_that_is_not_named_is_made_and_stays(tmp_path):
    ours = config(tmp_path, 'auth_alt_types = ["jwt"]')
    first, second = jwt_key_of(ours), jwt_key_of(ours)
    assert first is not None and second is not None and first.secret == second.secret
    assert (tmp_path / "state/jwt_hs256.key").stat().st_mode & 0o777 == 0o600


def test_auth_slurm_makes_a_key_of_its_own_where_none_is_named(tmp_path):
    first, second = (signer_of(config(tmp_path, 'auth_type = "slurm"')) for _ in range(2))
    assert isinstance(first, TokenSigner) and isinstance(second, TokenSigner)
    assert first.key.secret == second.key.secret


def test_auth_none_has_no_key_and_is_for_ordinary_users(tmp_path, monkeypatch):
    monkeypatch.setattr("os.getuid", lambda: 1001)
    for host in ("127.0.0.1", "0.0.0.0"):
        ours = config(tmp_path, f'auth_type = "none"\nslurmctld_host = "{host}"')
        authority = authority_of(ours, user_ids=lambda name: None)
        assert isinstance(authority.signer, NoneSigner) and authority.launch_key is None


@pytest.mark.parametrize(
    ("settings", "told"),
    [
        ('slurmctld_host = "0.0.0.0"', "anyone who can connect could run jobs as root"),
        ('slurmctld_host = "0.0.0.0"', "the configuration uses 0.0.0.0"),
        ('nodes = [{ name = "n1", address = "10.0.0.1" }]', "the configuration uses 10.0.0.1"),
    ],
)
def test_root_does_not_take_the_network_for_whom_it_says_it_is(tmp_path, monkeypatch, settings, told):
    monkeypatch.setattr("os.getuid", lambda: 0)
    assert told in refusal(tmp_path, f'auth_type = "none"\n{settings}')


@pytest.mark.parametrize("host", ["localhost", "127.0.0.5", "::1"])
def test_root_does_where_nobody_else_can_reach_him(tmp_path, monkeypatch, host):
    monkeypatch.setattr("os.getuid", lambda: 0)
    ours = config(tmp_path, f'auth_type = "none"\nslurmctld_host = "{host}"')
    assert isinstance(authority_of(ours, user_ids=lambda name: None).signer, NoneSigner)


def test_bad_settings_are_refused_with_what_is_right(tmp_path):
    key_file(tmp_path / "empty.key", b"")
    key_file(tmp_path / "open.key", b"s" * 32, 0o644)
    assert "expected jwt, the only supported" in refusal(tmp_path, 'auth_alt_types = ["kerberos"]')
    assert "found 0" in refusal(tmp_path, 'auth_type = "slurm"\nslurm_key = "empty.key"')
    assert "only its owner and group may" in refusal(tmp_path, 'auth_type = "slurm"\nslurm_key = "open.key"')
    assert "cannot read the key" in refusal(tmp_path, 'auth_alt_types = ["jwt"]\njwt_key = "nowhere.key"')
    assert "copy the key from another host" in refusal(tmp_path, 'auth_type = "slurm"\nslurm_key = "nowhere.key"')
    assert "auth_type = slurm" in refusal(tmp_path, 'auth_type = "none"\ncred_type = "slurm"')
