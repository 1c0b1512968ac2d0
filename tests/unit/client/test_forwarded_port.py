"""The connections that a forwarded port accepts."""

import pytest

from flurm.client.tunnels import forwarding

OWN, OTHER = 1000, 1001


@pytest.mark.parametrize(
    ("release", "accepted"), [("6.1.0-28-amd64", [OWN]), ("6.6.87.2-microsoft-standard-WSL2", [OWN, 0, None])]
)
def test_only_wsl_admits_the_connections_of_windows(release, accepted, tmp_path, monkeypatch):
    (tmp_path / "osrelease").write_text(f"{release}\n")
    monkeypatch.setattr(forwarding, "KERNEL_RELEASE", tmp_path / "osrelease")
    with monkeypatch.context() as patched:
        patched.setattr("os.getuid", lambda: OWN)
        assert list(filter(forwarding.is_own_connection, [OWN, OTHER, 0, None])) == accepted
