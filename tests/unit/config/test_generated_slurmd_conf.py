"""Tests that the settings FLURM adds to a slurm.conf for slurmd are compatible with the site's own."""

import pytest

from flurm.config import render_slurm_conf
from tests.support.config.auth_helpers import load_config


@pytest.mark.parametrize(
    ("site_conf", "trackers"),
    [
        ("PrologFlags=Contain", ["proctrack/linuxproc"]),
        ("PrologFlags=Alloc,X11", []),
        ("PrologFlags=X11\nProctrackType=proctrack/pgid", ["proctrack/pgid"]),
    ],
)
def test_linuxproc_is_not_added_with_x11(tmp_path, site_conf, trackers):
    """Every Slurm program exits if PrologFlags=X11 is combined with proctrack/linuxproc."""
    lines = render_slurm_conf(load_config(tmp_path, slurm_conf=f"{site_conf}\n"), for_client=False).splitlines()
    assert [line.partition("=")[2] for line in lines if line.startswith("ProctrackType")] == trackers
