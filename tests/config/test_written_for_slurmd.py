"""What FLURM adds to a slurm.conf that it writes for slurmd must go together with what the site has said."""

import pytest

from flurm.config import render_slurm_conf
from tests.config.test_auth import config


@pytest.mark.parametrize(
    ("said", "trackers"),
    [
        ("PrologFlags=Contain", ["proctrack/linuxproc"]),
        ("PrologFlags=Alloc,X11", []),
        ("PrologFlags=X11\nProctrackType=proctrack/pgid", ["proctrack/pgid"]),
    ],
)
def test_x11_is_not_given_the_tracker_beside_which_every_program_of_slurm_ends(tmp_path, said, trackers):
    lines = render_slurm_conf(config(tmp_path, slurm_conf=f"{said}\n"), for_client=False).splitlines()
    assert [line.partition("=")[2] for line in lines if line.startswith("ProctrackType")] == trackers
