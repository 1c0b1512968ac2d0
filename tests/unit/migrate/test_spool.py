"""Reading job environments from slurmctld's StateSaveLocation."""

import struct

import pytest

from flurm.migrate import spool

SCRIPT = b"#!/bin/sh\necho $WORD\n"
ENVIRONMENT_FILE = struct.pack("=I", 2) + b"HOME=/home/a\0WORD=b\xc3\xa4r\nx\0"
"""The format that Slurm 22.05 and 24.11 write."""


@pytest.fixture
def state_dir(tmp_path):
    directory = spool.job_directory(tmp_path, 1027)
    directory.mkdir(parents=True)
    (directory / "script").write_bytes(SCRIPT + b"\0")
    (directory / "environment").write_bytes(ENVIRONMENT_FILE)
    return tmp_path


def test_environment_is_found_by_job_id(state_dir):
    assert spool.read_environment(state_dir, 1027, SCRIPT) == (b"HOME=/home/a", b"WORD=b\xc3\xa4r\nx")
    assert spool.read_environment(state_dir, 1028, SCRIPT) is None
    assert (spool.is_slurm_state_directory(state_dir), spool.is_slurm_state_directory(state_dir / "hash.7")) == (
        True,
        False,
    )


def test_environment_is_ignored_if_script_differs(state_dir):
    assert spool.read_environment(state_dir, 1027, b"#!/bin/sh\nexit 0\n") is None


@pytest.mark.parametrize("data", [b"", b"\1\0", struct.pack("=I", 3) + b"A=1\0", struct.pack("=I", 1) + b"A=1"])
def test_truncated_file_is_rejected(data):
    assert spool.parse_environment(data) is None


def test_empty_environment_is_valid():
    assert spool.parse_environment(struct.pack("=I", 0)) == ()
