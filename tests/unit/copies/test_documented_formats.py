"""docs/internals/storage-formats.md is enough to recover files from a holder's disk."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from flurm.node.copies.output_store import OutputStore
from flurm.trees.listing import BLOB_BYTES
from protocol.job_copies import OutputHeader
from tests.support.copies import contents, send, write

PAGE = Path(__file__).parents[3] / "docs/internals/storage-formats.md"


def test_documented_program_recovers_a_copy(tree, holder, tmp_path):
    large = os.urandom(2 * BLOB_BYTES + 5)
    write(tree, {"a/b": b"1", "a/c": b"22", "empty": b"", "large": large, "full": large[:BLOB_BYTES], "\udcff\n": b"3"})
    (tree / "link").symlink_to("a/b")
    send(tree, holder.call)
    write(tree, {"a/b": b"changed", "log": b"line\n" * (BLOB_BYTES // 4)})
    send(tree, holder.call)
    program = (PAGE.parents[2] / "examples/recover_copy.py").read_text()

    copy, recovered = holder.store.root / holder.name, tmp_path / "recovered"
    subprocess.run([sys.executable, "-I", "-S", "-c", program, copy, recovered], check=True)

    assert contents(recovered) == contents(tree)


@pytest.mark.parametrize(("label", "name"), [("job-10012-output", "12"), ("job-10012-abcdef", "10012-lasting")])
def test_copy_of_output_is_a_plain_file_beside_its_header(tmp_path, label, name):
    header = OutputHeader(10_012, "gpu1", "stdout", "alice", label, 0, "/home/alice/out", 0, 6, is_final=True)
    OutputStore(tmp_path / "_output").append([(header, 0)], b"hello\n")

    assert (tmp_path / f"_output/{name}.gpu1.stdout").read_bytes() == b"hello\n"
    stored = json.loads((tmp_path / f"_output/{name}.gpu1.stdout.json").read_text())
    assert {"job_id", "owner", "run", "path", "size", "is_final"} <= stored.keys()
