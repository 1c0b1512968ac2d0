"""The conventions for the directory of a job with a code snapshot."""

import re

MARKER_NAME = ".flurm-snapshot"
"""The file in a job directory that records which snapshot has been unpacked."""
MANIFEST_NAME = ".flurm-manifest"
"""The snapshot's compressed manifest, which tells what the job has changed. The controllers' copy expires."""
SUBMISSION_NAME = ".flurm-submission"
"""The entry of a copy with the job's submission (`flurm.unpacking.submission_files`). No command delivers it."""
ORIGINALS_NAME = ".flurm-originals"
"""The versions of the files as they were put there before the job started."""
EARLIER_NAME = ".flurm-earlier"
"""The name under which `flurm cp` fetches what a restore has set aside (`flurm.unpacking.earlier_files`)."""
INHERITED_NAME = ".flurm-inherited"
"""Which metrics a continuation has from the earlier job's snapshot (`flurm.unpacking.received_metrics`)."""
OWN_NAMES = (MARKER_NAME, MANIFEST_NAME, SUBMISSION_NAME, ORIGINALS_NAME, EARLIER_NAME, INHERITED_NAME)
"""FLURM's own files in a job directory, which are left out of snapshots and of `flurm cp`."""
CACHE_NAMES, CACHE_REASON = ("CACHEDIR.TAG", "pyvenv.cfg", "conda-meta"), "it is a cache or a Python environment"
"""A copy leaves out a directory that has one of these names in it, and gives this reason."""
UNPACKING, RESTORING = b"unpacking\n", b"restoring\n"
"""The marker of a directory that is being filled from the snapshot alone, or also from a copy."""
EMPTY_SNAPSHOT = "428f0f69f43bc170cb5d0b9a2fff0bacfe532069e25f94854fc16081a4a53d27"
"""The digest of the snapshot without files, which no controller stores. A job with only inputs has it."""
INPUTS_VARIABLE = "FLURM_INPUTS"
"""The variable that gives the unpacker a job's inputs, its node and its working directory, in JSON."""
ROOTS_VARIABLE = "FLURM_SYNC_ROOTS"
"""The variable with the paths of the directory that a job's snapshot was taken of, one on each line."""
NO_ROOM_STATUS = 28
"""The exit status of the unpacker if a disk is full. Its stdout then has the path and the free and needed bytes."""
UNPACK_FAILED = 125
"""The exit code of a task without its snapshot or working directory. `env` and container runtimes use it likewise."""
MISSING_DIRECTORY_TEXT = "cannot enter the working directory"
"""Part of the error of a job without a snapshot whose working directory is missing on its node."""
WORKER_VARIABLE = "FLURM_WORKER"
"""The variable with the settings of a worker of `flurm.Executor`, which can do without its working directory."""


def job_directory_name(job: str, token: str) -> str:
    """Return the name of a job's directory. The random `token` tells apart jobs whose IDs a cluster has reused."""
    return f"job-{job}-{token}"


def job_of_directory(name: str) -> str:
    """Return the ID, such as "12" or "12_3", in the name of a job's directory."""
    return name.removeprefix("job-").rpartition("-")[0]


def is_array_task(directory: str) -> bool:
    """Return whether a job's directory, given by its path or its name, is that of an array task."""
    return "_" in directory.rpartition("/")[2]


def find_job_directory(work_dir: str, job: str) -> str | None:
    """Return the directory of the job with this ID, such as "12" or "12_3", if `work_dir` lies in it."""
    match = re.match(f"(?s)(.*/{job_directory_name(re.escape(job), '[0-9a-f]{6}')})(/|$)", work_dir)
    return match[1] if match else None


def marker_text(digest: str, run: int) -> bytes:
    """Return the content of the marker file in a directory that has been filled for this run."""
    return f"{digest} {run}\n".encode()


def digest_in_marker(text: bytes) -> str:
    """Return the digest in the result of `marker_text`, or "" for any other text."""
    match = re.match(rb"([0-9a-f]{64}) ", text)
    return match[1].decode() if match else ""


def run_in_marker(text: bytes) -> int | None:
    """Return the run in the result of `marker_text`, or None for any other text."""
    match = re.fullmatch(rb"[0-9a-f]{64} ([0-9]{1,18})\n", text)
    return int(match[1]) if match else None


def rank_of(node: str, nodes: str | None) -> int | None:
    """Return the position of a node in `CodeSection.nodes`, or None if its directory gets no copy."""
    from protocol.hostlist import expand  # Only jobs with a snapshot need it.

    names = expand(nodes)
    return names.index(node) if node in names else None
