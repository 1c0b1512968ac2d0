import shutil
from pathlib import Path

import pytest

from tests.node.node import make_workplace
from tests.plugins.site import PROBE, build


@pytest.fixture(scope="package")
def probe():
    """The tests' own plugin, where every user can load it."""
    if not (shutil.which("cc") and Path("/usr/include/slurm/spank.h").exists()):
        pytest.skip("plugins are built with gcc and libslurm-dev")
    place = make_workplace()
    yield build(PROBE, place / "probe.so")
    shutil.rmtree(place)
