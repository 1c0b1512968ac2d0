"""Amounts of memory as FLURM's own commands write them."""

import pytest

from flurm.bridge.shown.resources import memory_text
from flurm.client import texts


@pytest.mark.parametrize(
    ("mib", "written"), [(512, "512M"), (1500, "1500M"), (1536, "1.50G"), (1280, "1280M"), (1536 * 1024, "1.50T")]
)
def test_they_are_written_as_in_the_controllers_texts(mib, written):
    assert texts.memory(mib) == memory_text(mib) == written
