"""Tests of host names that are not valid node names."""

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
def test_generated_slurm_conf_has_sanitized_node_name(tmp_path, monkeypatch, host, node):
    monkeypatch.setattr(platform, "node", lambda: host)
    conf = tmp_path / "slurm.conf"
    conf.write_text(render_slurm_conf(load(None, overrides={"state_dir": str(tmp_path)})))
    assert [entry.name for entry in load(None, overrides={"slurm_conf": str(conf)}).nodes] == [node]
