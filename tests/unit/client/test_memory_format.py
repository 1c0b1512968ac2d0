"""Formatting of memory sizes in FLURM's commands."""

import pytest

from flurm.bridge.info.resources import format_tres_memory
from flurm.client import formatting


@pytest.mark.parametrize(
    ("mib", "expected"), [(512, "512M"), (1500, "1500M"), (1536, "1.50G"), (1280, "1280M"), (1536 * 1024, "1.50T")]
)
def test_client_and_controller_format_memory_identically(mib, expected):
    assert formatting.format_memory(mib) == format_tres_memory(mib) == expected
