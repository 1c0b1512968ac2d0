"""The imports of the daemons, which decide how quickly they start."""

import subprocess
import sys

from tests.support.faults.daemons import Daemons
from tests.thorough import thorough_only

BLOCK_OF_IMPORTS = """
import gc, sys
from flurm.cli.daemons.startup_imports import importing_daemon_code
with importing_daemon_code():
    import flurm.app.flurmd
print(gc.isenabled(), sorted({"cryptography.x509", "pygments", "rich"} & sys.modules.keys()))
import rich.console
"""


def test_node_daemon_code_loads_no_unused_library_and_leaves_the_process_usable():
    assert subprocess.check_output([sys.executable, "-c", BLOCK_OF_IMPORTS], text=True) == "True []\n"


@thorough_only
def test_new_controller_loads_neither_rich_nor_alembic():
    with Daemons() as cluster:
        assert cluster.run("sacct").returncode == 0
        loaded = cluster.evaluate("sorted({'alembic', 'rich', 'sqlalchemy'} & __import__('sys').modules.keys())")
    assert loaded == ["sqlalchemy"]
