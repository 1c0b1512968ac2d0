"""The example in docs/administration/burst-buffers.md, run verbatim with FLURM's daemons and commands."""

import re
import sys
from pathlib import Path

import pytest

from tests.support.slurm import chroots
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.sandbox import MUNGE_KEY, PATH, Sandbox
from tests.thorough import thorough_only

CHECKOUT = Path(__file__).parents[3]
BLOCKS = re.findall(
    r"^```\w+\n(.*?)^```", (CHECKOUT / "docs/administration/burst-buffers.md").read_text(), re.MULTILINE | re.DOTALL
)
SHOW_DIAGNOSTICS = f"{PROGRAMS}/flurm scontrol show job; tail -n 20 $(find /var/l* /var/spool -name '*.log')"


@thorough_only
def test_documented_example_works():
    if reason := chroots.unavailable_reason():
        pytest.skip(reason)
    with Sandbox() as sandbox:

        def check_output(lines: str, user: str = "root") -> str:
            result = sandbox.run(f"set -e; {lines}", user, {"PATH": f"{PROGRAMS}:{PATH}"}, timeout_s=100)
            assert result.exit == 0, (result, sandbox.run(SHOW_DIAGNOSTICS).stdout)
            return result.stdout

        sandbox.expose_paths(CHECKOUT, Path(sys.prefix), Path(sys.base_prefix))
        check_output(
            "for each in /var/lib /var/log /var/spool /etc/munge; do mount -t tmpfs -o mode=755 tmpfs $each; done"
        )
        check_output(f"cp {MUNGE_KEY} /etc/munge/")
        for text in (BLOCKS[0], (CHECKOUT / "examples/site/burst_buffer.lua").read_text()):
            sandbox.write(re.search(r" (/.*)", text)[1], text)
        check_output(BLOCKS[1])
        assert check_output(BLOCKS[2], "alice") == "HELLO\n"
        assert check_output("flurm salloc -Q --bb '#BB_LUA' printenv BUFFER", "alice") == "/var/spool/buffers/3\n"
        assert check_output("flurm srun -Q --bb '#BB_LUA' printenv BUFFER", "alice") == "/var/spool/buffers/4\n"
        assert check_output("test ! -e /var/spool/buffers/1; flurm sacct -nXP -j 1 -o state") == "COMPLETED\n"

        check_output("printf 'AccountingStorageTRES=bb/lua\\n' >> /etc/slurm/slurm.conf; flurm scontrol reconfigure")
        check_output("flurm srun --bb '#BB_LUA capacity=2G pool=fast' true", "alice")
        assert "bb/lua=2G" in check_output("flurm sacct -nXP -j 5 -o alloctres")
