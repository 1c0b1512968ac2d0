"""The setup of docs/administration/burst-buffers.md, as it stands there, with FLURM's own daemons and commands."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest

from tests.slurm import roots
from tests.slurm.flurm_cluster import PROGRAMS
from tests.slurm.sandbox import MUNGE_KEY, PATH, Sandbox
from tests.thorough import thorough_only

CLONE = Path(__file__).parents[2]
BLOCKS = re.findall(
    r"^```\w+\n(.*?)^```", (CLONE / "docs/administration/burst-buffers.md").read_text(), re.MULTILINE | re.DOTALL
)
WHAT_IS_LEFT = f"{PROGRAMS}/flurm scontrol show job; tail -n 20 $(find /var/l* /var/spool -name '*.log')"


@thorough_only
def test_the_first_configuration_works():
    if reason := roots.missing():
        pytest.skip(reason)
    with Sandbox() as machine:

        def typed(lines: str, user: str = "root") -> str:
            done = machine.run(f"set -e; {lines}", user, {"PATH": f"{PROGRAMS}:{PATH}"}, timeout_s=100)
            assert done.exit == 0, (done, machine.run(WHAT_IS_LEFT).stdout)
            return done.stdout

        machine.open_to_others(CLONE, Path(sys.prefix), Path(sys.base_prefix))
        typed("for each in /var/lib /var/log /var/spool /etc/munge; do mount -t tmpfs -o mode=755 tmpfs $each; done")
        typed(f"cp {MUNGE_KEY} /etc/munge/")
        for text in BLOCKS[:2]:
            machine.write(re.search(r" (/.*)", text)[1], text)
        typed(BLOCKS[2])
        assert typed(BLOCKS[3], "alice") == "HELLO\n"
        assert typed("flurm salloc -Q --bb '#BB_LUA' printenv BUFFER", "alice") == "/var/spool/buffers/3\n"
        assert typed("flurm srun -Q --bb '#BB_LUA' printenv BUFFER", "alice") == "/var/spool/buffers/4\n"
        assert typed("test ! -e /var/spool/buffers/1; flurm sacct -nXP -j 1 -o state") == "COMPLETED\n"

        typed("printf 'AccountingStorageTRES=bb/lua\\n' >> /etc/slurm/slurm.conf; flurm scontrol reconfigure")
        typed("flurm srun --bb '#BB_LUA capacity=2G pool=fast' true", "alice")
        assert "bb/lua=2G" in typed("flurm sacct -nXP -j 5 -o alloctres")
