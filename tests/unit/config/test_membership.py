"""Tests of the Raft member list, and of the configuration that a controller needs in order to join."""

from pathlib import Path

import pytest

from flurm.config import Config, ConfigError, Machine, load, tls_files

HOST = Machine(hostname="box", cpus=2)
NAMED = """controllers = [
  { name = "one", host = "127.0.0.1" }, { name = "two", host = "127.0.0.2", raft_port = 7000 },
  { name = "three", host = "127.0.0.3" } ]
"""
UNNAMED = 'controllers = [["127.0.0.1", 6817], "127.0.0.2:7000", { name = "three", host = "::1" }]\n'


def load_toml(tmp_path: Path, text: str) -> Config:
    path = tmp_path / "flurm.toml"
    path.write_text(f'[flurm]\nstate_dir = "{tmp_path}"\n{text}')
    return load(path, machine=HOST)


def tls_error(config: Config) -> str:
    """Return the message of the error that resolving the TLS files must raise."""
    with pytest.raises(ConfigError) as error:
        tls_files(config)
    return str(error.value)


def write_empty_certificates(tmp_path: Path) -> None:
    (tmp_path / "tls").mkdir()
    for name in ("ca.pem", "cert.pem", "key.pem"):
        (tmp_path / "tls" / name).write_text("")


def test_a_single_controller_is_a_cluster_of_one_and_needs_no_certificate(tmp_path):
    config = load_toml(tmp_path, 'controller_name = "ctl"\n')
    assert config.members() == {"ctl": "localhost:6816"}
    assert config.member_name == "ctl"
    assert tls_files(config) is None


@pytest.mark.parametrize(
    ("local_settings", "name"),
    [
        ('slurmctld_host = "127.0.0.2"', "two"),
        ('slurmctld_host = "0.0.0.0"\ncontroller_name = "three"', "three"),
        ('slurmctld_host = "127.0.0.1"\ncontroller_name = "another"', "one"),
    ],
)
def test_controller_finds_its_own_name_among_members(tmp_path, local_settings, name):
    config = load_toml(tmp_path, f"{NAMED}{local_settings}\n")
    assert config.members() == {"one": "127.0.0.1:6816", "two": "127.0.0.2:7000", "three": "127.0.0.3:6816"}
    assert config.member_name == name


def test_members_are_named_by_client_address_if_any_lacks_a_name(tmp_path):
    config = load_toml(tmp_path, f'{UNNAMED}slurmctld_host = "127.0.0.2"\nslurmctld_port = 7000\nraft_port = 6000\n')
    assert config.members() == {
        "127.0.0.1:6817": "127.0.0.1:6000",
        "127.0.0.2:7000": "127.0.0.2:6000",
        "[::1]:7000": "[::1]:6000",
    }
    assert config.member_name == "127.0.0.2:7000"


def test_certificates_default_to_state_directory(tmp_path):
    write_empty_certificates(tmp_path)
    files = tls_files(load_toml(tmp_path, NAMED + 'slurmctld_host = "127.0.0.1"\nraft_ca = "tls/key.pem"\n'))
    directory = tmp_path / "tls"
    assert files is not None
    assert (files.ca, files.certificate) == (f"{directory}/key.pem", f"{directory}/cert.pem")
    assert files.key == f"{directory}/key.pem"


def test_missing_certificate_error_suggests_bootstrap_command(tmp_path):
    message = tls_error(load_toml(tmp_path, NAMED + 'slurmctld_host = "127.0.0.1"\n'))
    assert "flurm.toml: raft_ca = " in message
    assert "the file does not exist; create TLS certificates for all controllers with " in message
    assert "`flurm cert bootstrap DIR one two three` and copy DIR/one/*.pem to " in message


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("raft_bootstrap = false", "raft_bootstrap = False: this controller is set to join an existing cluster"),
        (NAMED, "missing from the list; add an entry that matches its slurmctld_host and slurmctld_port"),
        (NAMED + 'slurmctld_host = "127.0.0.2"', "raft_port = 6816: does not match the raft_port of this"),
        (
            'controllers = [{ name = "one", host = "a" }, { name = "one", host = "b" }]\nslurmctld_host = "a"',
            "each controller needs a unique name and a unique address",
        ),
        (
            'controllers = [{ name = "one", host = "a" }, { name = "two", host = "a" }]\nslurmctld_host = "a"',
            "each controller needs a unique name and a unique address",
        ),
    ],
)
def test_inconsistent_member_list_is_rejected_at_startup(tmp_path, text, message):
    write_empty_certificates(tmp_path)
    assert message in tls_error(load_toml(tmp_path, text + "\n"))


@pytest.mark.parametrize("entry", ['{ host = "a", name = "not a name" }', '{ host = "a", raft_port = 0 }'])
def test_invalid_controller_entry_error_has_location(tmp_path, entry):
    with pytest.raises(ConfigError, match=r"flurm\.toml:3: controllers = "):
        load_toml(tmp_path, f"controllers = [{entry}]\n")
