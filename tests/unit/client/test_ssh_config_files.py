"""The installation of an entry in the user's SSH configuration."""

import stat

import pytest

from flurm.client.errors import CommandError
from flurm.client.tunnels.ssh_config_files import INCLUDE, install


def test_installing_again_replaces_only_the_entry_of_that_domain(tmp_path):
    config = tmp_path / ".ssh/config"
    for domain, entry in (("a", "old"), ("b", "other"), ("a", "new")):
        install(config, domain, entry)
    assert config.read_bytes().strip() == INCLUDE
    assert {path.name: path.read_text() for path in config.parent.glob("flurm/*")} == {
        "a.conf": "new",
        "b.conf": "other",
    }


def test_linked_file_keeps_its_content_and_becomes_writable_only_by_its_owner(tmp_path):
    (target := tmp_path / "dotfile").write_bytes(b"# gr\xfcn\r\nHost *")
    target.chmod(0o666)
    (config := tmp_path / "config").symlink_to(target)
    install(config, "a", "entry")
    assert config.is_symlink() and target.read_bytes() == INCLUDE + b"\n\n# gr\xfcn\r\nHost *"
    assert stat.S_IMODE(target.stat().st_mode) == 0o644


def test_unusable_file_is_named(tmp_path):
    (tmp_path / "config").mkdir()
    with pytest.raises(CommandError, match=f"{tmp_path}/config: Is a directory"):
        install(tmp_path / "config", "a", "entry")
