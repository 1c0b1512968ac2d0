"""A /tmp and a /dev/shm that one job has for itself (job_container/tmpfs). Standard library only.

The daemon makes a folder for each, inside one that is root's, and notes them in its spool. Every process of the job
mounts them in a namespace of its own. When the job is over its user empties them. So the files that a job names for its
input and output are those of the machine, as with slurmd (`outside`).
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from flurm.node import spool
from flurm.os_errors import is_shortage

__all__ = [
    "NEW_NAMESPACE",
    "NoPrivateDirs",
    "enter",
    "enter_as_planned",
    "give_up",
    "given_up",
    "has_any",
    "of_job",
    "outside",
    "remove",
]

NEW_NAMESPACE, _BIND, _RECURSIVE_SLAVE = 0x20000, 0x1000, 0x84000
_MOST_LINKS = 40
_GIVEN_UP = "private-over-"
_EMPTY = 'chmod -R u+rwX "$@"; find "$@" -xdev -mindepth 1 -delete'


class NoPrivateDirs(OSError):
    """This node can give no job its folders; `filename` is the one that stands in the way."""


def of_job(spool_dir: Path, job_id: int, uid: int, gid: int, bases: Mapping[str, str]) -> dict[str, str]:
    """Where each private folder really is, made below its base at the job's first step. Raises OSError."""
    if not bases:
        return {}
    noted = spool.read_record(spool_dir, f"private{job_id}")
    if noted is None or noted["uid"] != uid or not all(map(os.path.isdir, noted["places"].values())):
        for folder in (*bases, *bases.values()):
            if not Path(folder).is_dir():
                raise NoPrivateDirs(errno.ENOENT, os.strerror(errno.ENOENT), folder)
        places = {seen_as: _made_below(base, job_id, uid, gid) for seen_as, base in bases.items()}
        noted = {"uid": uid, "gid": gid, "places": places}
        spool.write_record(spool_dir, f"private{job_id}", noted)
    return dict(noted["places"])


def _made_below(base: str, job_id: int, uid: int, gid: int) -> str:
    import tempfile  # it brings `random`, which has work to do at each fork of a manager

    try:
        own = Path(tempfile.mkdtemp(prefix=f"flurm-job{job_id}-", dir=base), "own")
        own.mkdir(0o700)
        os.chown(own, uid, gid)
        own.parent.chmod(0o711)
    except OSError as error:
        if is_shortage(error):
            raise
        raise NoPrivateDirs(error.errno, error.strerror, base) from error
    return str(own)


def enter(places: Mapping[str, str]) -> None:
    """Has this process see them; what the machine mounts later it sees too. Raises OSError."""
    libc = ctypes.CDLL(None, use_errno=True)
    _check(libc.unshare(NEW_NAMESPACE) or libc.mount(None, b"/", None, ctypes.c_ulong(_RECURSIVE_SLAVE), None))
    for seen_as, handle in [(seen_as, os.open(place, os.O_PATH)) for seen_as, place in places.items()]:
        _check(libc.mount(b"/proc/self/fd/%d" % handle, os.fsencode(seen_as), None, ctypes.c_ulong(_BIND), None))
        os.close(handle)


def enter_as_planned(plan: dict[str, Any]) -> None:
    """`enter` for a step that has any, once. Its plan keeps a way out until a program is executed. Raises OSError."""
    if plan.get("private") and "machines_root" not in plan:
        plan["machines_root"] = os.open("/", os.O_PATH | os.O_CLOEXEC)
        enter(plan["private"])


def outside(plan: dict[str, Any], path: str) -> str:
    """The way to the machine's file of this name where a private folder hides it, else the path itself."""
    if "machines_root" not in plan:
        return path
    root = f"/proc/self/fd/{plan['machines_root']}"
    whole = _without_links(root, Path(plan["work_dir"], path))
    is_hidden = any(whole.is_relative_to(_without_links(root, Path(each))) for each in plan["private"])
    return f"{root}{whole}" if is_hidden else path


def _without_links(root: str, path: Path) -> Path:
    """Where a path leads below another root. The kernel would follow a link that begins with / from this process's
    own, back into the private folders. Those of /proc name open files, and are left alone."""
    way, rest, links = Path("/"), list(path.parts), 0
    while rest:
        name = rest.pop(0)
        way = way.parent if name == ".." else way / name
        if way.name and links < _MOST_LINKS and not way.is_relative_to("/proc"):
            with contextlib.suppress(OSError):  # no link, or not there yet
                rest[:0] = Path(f"{root}{way}").readlink().parts
                way, links = way.parent, links + 1
    return way


def _check(result: int) -> None:
    if result:
        raise OSError(
            ctypes.get_errno(), f"cannot set up the job's private directories: {os.strerror(ctypes.get_errno())}"
        )


def has_any(spool_dir: Path, job_id: int) -> bool:
    """Whether a job has folders here."""
    return (spool_dir / f"private{job_id}").exists()


def give_up(spool_dir: Path, job_id: int) -> Path | None:
    """The note of what is to be removed of a job; should it run again, it gets new ones."""
    try:
        return (spool_dir / f"private{job_id}").rename(spool_dir / f"{_GIVEN_UP}{os.urandom(8).hex()}")
    except FileNotFoundError:
        return None


def given_up(spool_dir: Path) -> list[Path]:
    """The notes of what an earlier daemon has not come to remove."""
    return [each for each in spool_dir.glob(f"{_GIVEN_UP}*") if each.lstat().st_uid == os.geteuid()]


def remove(note: Path) -> None:
    """That may take long. Raises OSError for a shortage: the note stays then."""
    try:
        if (noted := spool.read_record(note.parent, note.name)) is not None:
            _remove(noted)
    except OSError as error:
        if is_shortage(error):
            raise
    with contextlib.suppress(OSError):
        note.unlink()


def _remove(noted: dict[str, Any]) -> None:
    places = list(noted["places"].values())
    subprocess.run(
        ["/bin/sh", "-c", _EMPTY, "sh", *places], user=noted["uid"], group=noted["gid"], extra_groups=[], cwd="/",
        env={"PATH": os.defpath}, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
        check=False,
    )  # fmt: skip
    for place in map(Path, places):
        for folder in (place, place.parent):
            with contextlib.suppress(OSError):
                folder.rmdir()
