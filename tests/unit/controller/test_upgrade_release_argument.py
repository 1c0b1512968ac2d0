"""Resolution of the RELEASE argument of `flurm upgrade`."""

import pytest

from flurm.cli.upgrades.upgrade import resolve_release


@pytest.fixture
def cwd(tmp_path, monkeypatch):
    """Change into a directory that contains a subdirectory named 0.2.0."""
    (tmp_path / "0.2.0").mkdir()
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_directory_argument_resolves_to_absolute_path(cwd):
    assert resolve_release("0.2.0", cwd / "none") == resolve_release("./0.2.0", cwd) == str(cwd / "0.2.0")


def test_staged_version_takes_precedence_over_current_directory(cwd):
    assert resolve_release("0.2.0", cwd) == "0.2.0"
