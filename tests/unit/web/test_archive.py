"""The tar stream in which the web UI sends a job's files."""

import io
import os
import tarfile

import pytest

from flurm.client.cp.archive import NOTES_NAME, read_archive
from flurm.client.cp.transfer import open_local
from flurm.client.errors import CommandError
from flurm.trees.calls import MAX_IN_FLIGHT
from flurm.trees.rows import PAGE_BYTES
from flurm.trees.source import Selection


def test_archive_has_whole_files_and_names_what_it_leaves_out(tmp_path):
    (results := tmp_path / "results").mkdir()
    files = {"empty": b"", "large": os.urandom(2 * PAGE_BYTES + 7), "é" * 120: b"text"}
    for name, content in files.items():
        (results / name).write_bytes(content)
    (results / "latest").symlink_to("large")
    (results / "outside").symlink_to("../../elsewhere")
    os.mkfifo(results / "pipe")
    stream = b"".join(read_archive(open_local(), Selection(str(tmp_path), "results"), []))
    with tarfile.open(fileobj=io.BytesIO(stream)) as archive:
        assert set(archive.getnames()) == {"results", NOTES_NAME, *(f"results/{name}" for name in (*files, "latest"))}
        assert {name: archive.extractfile(f"results/{name}").read() for name in files} == files
        assert archive.getmember("results/latest").linkname == "large"
        notes = archive.extractfile(NOTES_NAME).read().decode().splitlines()
    assert [note.partition(":")[0] for note in notes] == ["left out results/outside", "left out results/pipe"]


def test_file_that_changes_midway_fails_the_download(tmp_path):
    (tmp_path / "model").write_bytes(bytes((MAX_IN_FLIGHT + 2) * PAGE_BYTES))  # More than is read ahead.
    pieces = read_archive(open_local(), Selection(str(tmp_path), "model"), [])
    next(pieces)
    (tmp_path / "model").write_bytes(b"shorter")
    with pytest.raises(CommandError, match="changed"):
        list(pieces)
