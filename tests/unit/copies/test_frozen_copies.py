"""The copies that earlier releases stored still open."""

import tarfile

import msgspec
import pytest

from flurm.node.copies.output_store import OutputStore
from tests.support.copies import Holder
from tests.support.upgrade.frozen import copies, directory_of, frozen_versions

FIRST_VERSION_WITH_COPIES = 8


@pytest.fixture(params=[version for version in frozen_versions() if version >= FIRST_VERSION_WITH_COPIES])
def stored(request, tmp_path):
    with tarfile.open(directory_of(request.param) / copies.ARCHIVE) as archive:
        archive.extraction_filter = lambda member, _: member
        archive.extractall(tmp_path / "copies")
    return tmp_path / "copies"


def test_copy_of_a_directory_is_restored_whole(stored):
    assert Holder(stored).restore() == copies.FILES | {"a": None, copies.LINK: copies.LINK_TARGET}


def test_copy_of_output_is_found_and_read(stored):
    store = OutputStore(stored / "_output")
    header = store.header(copies.OUTPUT_HEADER.job_id, copies.OUTPUT_HEADER.node, "stdout")
    assert msgspec.structs.replace(header, updated_s=0) == copies.OUTPUT_HEADER
    assert store.read(header, 0) == copies.OUTPUT
