"""Tests of the streaming archive writer, against `tarfile`."""

import gzip
import io
import random
import tarfile

from flurm.storage.archive import CompressedContent, write_archive


def test_archive_has_the_bytes_that_tarfile_writes(tmp_path):
    rng = random.Random(1)
    contents = {f"blobs/{size}": rng.randbytes(size) for size in (0, 1, 511, 512, 513, 300_000)}
    write_archive(tmp_path / "a", [*contents.items(), ("x" * 101, CompressedContent(contents.values()))])
    contents["x" * 101] = b"".join(contents.values())
    with tarfile.open(tmp_path / "a") as written, tarfile.open(tmp_path / "b", "w") as reference:
        for name, content in contents.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode, member.mtime = len(content), 0o600, written.getmember(name).mtime
            reference.addfile(member, io.BytesIO(content))
    assert gzip.decompress((tmp_path / "a").read_bytes()) == (tmp_path / "b").read_bytes()
