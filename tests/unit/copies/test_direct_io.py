"""Writing past the page cache."""

import os

import pytest

from flurm.util.direct_io import MIN_DIRECT_BYTES, write_uncached


@pytest.mark.parametrize("size", [0, 1, MIN_DIRECT_BYTES, MIN_DIRECT_BYTES + 1, 4 * MIN_DIRECT_BYTES - 511])
def test_file_has_exactly_the_data(tmp_path, size):
    with (tmp_path / "blob").open("wb", buffering=0) as file:
        write_uncached(file.fileno(), data := os.urandom(size))
    assert (tmp_path / "blob").read_bytes() == data
