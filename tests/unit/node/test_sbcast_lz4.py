"""Tests of decompressing the LZ4 blocks that sbcast sends."""

import pytest

from flurm.node.bcast import decompress_lz4


@pytest.mark.parametrize(
    ("packed", "content"),
    [
        (b"\x50hello", b"hello"),
        (b"\x11a\x01\x00\x80bcdefghi", b"aaaaaa" + b"bcdefghi"),
        (b"\x3fabc\x03\x00\x00\x50vwxyz", b"abc" * 7 + b"avwxyz"),
        (b"\xf0\x00" + b"x" * 15, b"x" * 15),
        (b"\x00", b""),
        (b"", b""),
    ],
)
def test_valid_block_is_decompressed(packed, content):
    assert decompress_lz4(packed, len(content)) == content


def test_block_shorter_than_its_declared_size_is_not_padded():
    assert decompress_lz4(b"\x50hello", 100) == b"hello"


@pytest.mark.parametrize("packed", [b"\x10", b"\x1fa\x01", b"\x1fa\x02\x00\x00", b"\x1fa\x00\x00\x00", b"\xf0",
                                    b"\x1fa\x01\x00" + b"\xff" * 50 + b"\x00"])  # fmt: skip
def test_malformed_or_oversized_block_is_rejected(packed):
    with pytest.raises(ValueError, match="LZ4"):
        decompress_lz4(packed, 100)
