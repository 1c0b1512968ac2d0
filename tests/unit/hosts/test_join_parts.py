"""The parts of `flurm join` that need no cluster: token files, the clock check and the systemd units."""

import shutil
import subprocess
import sys

import pytest

from flurm.cli.cluster.hosts.joining import check_clock
from flurm.cli.cluster.hosts.service import render_unit
from flurm.cli.cluster.hosts.token_input import load_token
from flurm.controller.join import tokens
from flurm.controller.join.client import JoinError
from tests.support.transcripts import ROOT
from tests.thorough import thorough_only


@pytest.mark.parametrize(
    ("role", "encoding"), list(zip(tokens.ROLES, ["ascii", "utf-8-sig", "utf-8", "ascii"], strict=True))
)
def test_token_file_may_have_line_breaks_and_a_byte_order_mark(tmp_path, role, encoding):
    claims = tokens.JoinClaims("lab", tokens.new_id(role), 9, (), (), ())
    token = tokens.sign_token(tokens.derive_signing_key(b"key"), claims, 0)
    (tmp_path / "token").write_text(f" {token[:72]}\r\n{token[72:]}\r\n", encoding)
    assert load_token(str(tmp_path / "token")) == (claims, token)
    assert claims.role == role


def test_token_file_in_utf16_is_refused_by_name(tmp_path):
    (tmp_path / "token").write_text("eyJ", "utf-16")
    with pytest.raises(tokens.InvalidJoinTokenError, match="/token is not UTF-8 text"):
        load_token(str(tmp_path / "token"))


def test_slow_reply_is_not_taken_for_clock_skew():
    check_clock(leader_s=1100, sent_s=1000, received_s=1200)


def test_clock_that_is_behind_is_refused():
    with pytest.raises(JoinError, match="31 s behind"):
        check_clock(leader_s=1032, sent_s=1000, received_s=1001)


def test_installed_node_unit_has_the_settings_of_the_shipped_one():
    def settings(text):
        skipped = ("#", "After=", "ExecStart=", "Environment")
        return [line for line in text.splitlines() if not line.startswith(skipped)]

    shipped = (ROOT / "deploy/systemd/flurmd.service").read_text()
    assert settings(render_unit("flurmd.service", ["flurmd"])) == settings(shipped)


@thorough_only
@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd-analyze here")
@pytest.mark.parametrize("name", ["flurm.service", "flurmd.service"])
def test_systemd_accepts_the_installed_unit(tmp_path, name):
    (tmp_path / "100% python").symlink_to(sys.executable)
    (tmp_path / name).write_text(render_unit(name, [str(tmp_path / "100% python"), "--config", "/a $b/flurm.toml"]))
    subprocess.run(["systemd-analyze", "verify", tmp_path / name], check=True)
