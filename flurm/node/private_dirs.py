"""A /tmp and a /dev/shm that one job has for itself (job_container/tmpfs). Standard library only.

The daemon makes a folder for each, inside one that is root's, and notes them in its spool. Every process of the job
mounts them in a namespace of its own. When the job is over its user empties them.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from flurm.node import spool

__all__ = ["NEW_NAMESPACE", "enter", "give_up", "of_job", "remove"]

NEW_NAMESPACE, _BIND, _RECURSIVE_SLAVE = 0x20000, 0x1000, 0x84000
_EMPTY = 'chmod -R u+rwX "$@"; find "$@" -xdev -mindepth 1 -delete'


def of_job(spool_dir: Path, job_id: int, uid: int, gid: int, bases: Mapping[str, str]) -> dict[str, str]:
    """Where each private folder really is, made below its base at the job's first step. Raises OSError."""
    if not bases:
        return {}
    noted = spool.read_record(spool_dir, f"private{job_id}")
    if noted is None or noted["uid"] != uid or not all(map(os.path.isdir, noted["places"].values())):
        import tempfile  # it brings `random`, which has work to do at each fork of a manager

        noted = {"uid": uid, "gid": gid, "places": {}}
        for seen_as, base in bases.items():
            own = Path(tempfile.mkdtemp(prefix=f"flurm-job{job_id}-", dir=base), "own")
            own.mkdir(0o700)
            os.chown(own, uid, gid)
            own.parent.chmod(0o711)
            noted["places"][seen_as] = str(own)
        spool.write_record(spool_dir, f"private{job_id}", noted)
    return dict(noted["places"])


def enter(places: Mapping[str, str]) -> None:
    """Has this process see them; what the machine mounts later it sees too. Raises OSError."""
    libc = ctypes.CDLL(None, use_errno=True)
    _check(libc.unshare(NEW_NAMESPACE) or libc.mount(None, b"/", None, ctypes.c_ulong(_RECURSIVE_SLAVE), None))
    for seen_as, handle in [(seen_as, os.open(place, os.O_PATH)) for seen_as, place in places.items()]:
        _check(libc.mount(b"/proc/self/fd/%d" % handle, os.fsencode(seen_as), None, ctypes.c_ulong(_BIND), None))
        os.close(handle)


def _check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), f"no private folders: {os.strerror(ctypes.get_errno())}")


def give_up(spool_dir: Path, job_id: int) -> dict[str, Any] | None:
    """What is to be removed of a job; should it run again, it gets new ones."""
    if (noted := spool.read_record(spool_dir, f"private{job_id}")) is not None:
        (spool_dir / f"private{job_id}").unlink()
    return noted


def remove(noted: dict[str, Any]) -> None:
    """That may take long."""
    places = list(noted["places"].values())
    with contextlib.suppress(OSError):
        subprocess.run(
            ["/bin/sh", "-c", _EMPTY, "sh", *places], user=noted["uid"], group=noted["gid"], extra_groups=[], cwd="/",
            env={"PATH": os.defpath}, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
            check=False,
        )  # fmt: skip
        for place in map(Path, places):
            place.rmdir()
            place.parent.rmdir()
