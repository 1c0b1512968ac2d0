"""The files that count as part of a job's directory, for its copy, its verdict and its restore."""

import contextlib
import json
import os
from pathlib import Path
from typing import Any

import msgspec

from flurm.portable.files import list_mount_points
from flurm.trees.listing import OMITTED
from flurm.trees.walking import TEMP_PREFIX, Tree, is_venv_link
from flurm.unpacking import submission_files
from protocol import job_directory as names


def open_own_files(root: Path, *, but: frozenset[str] = frozenset()) -> Tree:
    """Return a job's directory without mounts and the contents of caches, and without FLURM's files `but` some."""
    prefix = os.path.realpath(root) + "/"
    mounts = (point.removeprefix(prefix) for point in map(os.fsdecode, list_mount_points()) if point.startswith(prefix))
    left_out = {*names.OWN_NAMES, *mounts} - but

    def is_left_out(path: str) -> bool:
        return path in left_out or TEMP_PREFIX in path or is_venv_link(tree, path)

    tree = Tree(str(root), is_left_out, refusals=dict.fromkeys(names.CACHE_NAMES, (OMITTED, names.CACHE_REASON)))
    return tree


def open_tree(root: Path) -> Tree:
    """Return what the copy of a job's directory consists of. Raises OSError."""
    attached = {}
    with contextlib.suppress(OSError):  # The job's files matter more, and `flurm rerun` says if this one is missing.
        if submission := submission_files.find(root):
            attached[names.SUBMISSION_NAME] = str(submission)
    copied = frozenset({names.MARKER_NAME, names.MANIFEST_NAME, names.INHERITED_NAME, *attached})
    tree = open_own_files(root, but=copied)
    return tree._replace(attached=attached)


def load_originals(root: Path) -> dict[str, list[int]]:
    """Return the version of each file as the job received it."""
    try:
        return msgspec.convert(json.loads((root / names.ORIGINALS_NAME).read_bytes()), dict[Any, list[int]])
    except OSError, ValueError:  # All files then count as the job's own.
        return {}
