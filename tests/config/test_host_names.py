"""Hosts with names that no node can have."""

import platform

import pytest

from flurm.config import load, render_slurm_conf


@pytest.mark.parametrize(
    ("host", "node"),
    [
        ("Ada's Mac.local", "Ada-s-Mac"),
        ("(none)", "none"),
        ("pc[1]", "pc-1"),
        ("", "localhost"),
        ("größe_1", "größe_1"),
    ],
)
def test_clients_can_read_what_a_controller_writes_for_them(tmp_path, monkeypatch, host, node):
    monkeypatch.setattr(platform, "node", lambda: host)
    conf = tmp_path / "slurm.conf"
    conf.write_text(render_slurm_conf(load(None, overrides={"state_dir": str(tmp_path)})))
    assert [each.name for each in load(None, overrides={"slurm_conf": str(conf)}).nodes] == [node]
