"""The spool: one directory per step, which tells after any crash what was asked, what runs and how it ended.

    job00042.0.batch/     job 42, first run, batch step; only the daemon's user may look in
        plan              what to execute, as JSON (written before the directory gets its name)
        slurm_script      the script, for the user to read and execute, and for no other; a step of srun has none
        waits             there while the job's prolog runs: what that needs to run again after a crash
        orders            what it was told meanwhile (see `held_orders`)
        lock              locked (flock) by the step's manager until the step is over
        control           unix socket of the manager, for a daemon that comes back
        started           manager's and script's process, their start times, the boot they belong to
        status            how it ended; of a batch script made durable unless a controller knows it at once
        heard, attached   of a step of srun: what that has been told, and where each sattach listens
    n1_42.4294967291      where Slurm's programs ask a step that runs (see `step_socket`)
    outputs/              where the last jobs have written (see `outputs`)
    prologs/              for which jobs the prolog has run (see `prolog_notes`)
    pauses/               which jobs are suspended (see `pause_notes`)

A directory gets its final name by one rename when its content is complete, so what has a name was accepted. No
`started` means: may be handed to a manager. `started`, no `status` and no lock means: the manager died or the machine
was restarted. Standard library only: the step manager is forked from a small process.
"""

# Making a Path costs more than most of the calls here.
# ruff: noqa: PTH101, PTH102, PTH104, PTH106, PTH108, PTH208, S103

from __future__ import annotations

import fcntl
import json
import os
import shutil
import struct
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from flurm.portable import files
from flurm.storage import trusted_paths

PLAN, SCRIPT, LOCK, CONTROL, STARTED, STATUS = "plan", "slurm_script", "lock", "control", "started", "status"
WAITS, ORDERS = "waits", "orders"
PAUSES = "pauses"
_ACL, _NOBODY = "system.posix_acl_access", 0xFFFFFFFF
_OWNER, _USER, _GROUP, _MASK, _OTHERS = 0x01, 0x02, 0x04, 0x10, 0x20
"""Whom an entry of an access control list is about (acl(5), linux/posix_acl_xattr.h)."""
_UNFINISHED, _STEP = ".new-", "job"


def prepare(spool: Path) -> None:
    """Makes the spool directory: others see which steps there are, as scontrol must, and read only their script.

    What somebody else has put there is no step of ours, and is removed: a plan says as whom it is to be carried out.
    """
    take_over(spool)
    spool.chmod(0o755)
    for entry in spool.iterdir():
        is_foreign = entry.name.startswith(_STEP) and entry.lstat().st_uid != os.geteuid()
        if entry.is_symlink() and is_foreign:
            entry.unlink()
        elif is_foreign or entry.name.startswith(_UNFINISHED):
            shutil.rmtree(entry, ignore_errors=True)


def take_over(spool: Path) -> None:
    """Makes the spool directory where it is missing, and root's where root serves it: nobody else may write there."""
    directory = trusted_paths.make_directory(spool)
    try:
        if os.geteuid() == 0 != os.fstat(directory).st_uid:
            files.chown(directory, 0, 0)
    finally:
        os.close(directory)


def create(
    spool: Path, name: str, plan: Mapping[str, Any], script: bytes | None, uid: int, gid: int, waits: object = None
) -> bool:
    """Enters a step; False where it was entered before. What is there afterwards is complete. `waits`: what must be
    done before it may begin, None where it may at once."""
    final, fresh = f"{spool}/{name}", f"{spool}/{_UNFINISHED}{name}-{os.getpid()}"
    if os.access(final, os.F_OK):
        return False
    _remove(fresh)
    try:
        os.mkdir(fresh, 0o711)
        os.chmod(fresh, 0o711)
        _write(f"{fresh}/{PLAN}", json.dumps(plan).encode(), 0o600)
        if waits is not None:
            _write(f"{fresh}/{WAITS}", json.dumps(waits).encode(), 0o600)
        if script is not None:
            _write(f"{fresh}/{SCRIPT}", script, 0o700)
            if os.geteuid() == 0:
                _let_execute(f"{fresh}/{SCRIPT}", uid, gid)
        os.rename(fresh, final)
    except OSError:
        _remove(fresh)
        raise
    return True


def remove(spool: Path, name: str) -> None:
    """Forgets a step."""
    _remove(f"{spool}/{name}")


def write_record(directory: Path | str, name: str, record: Mapping[str, Any]) -> None:
    """Writes one record of a step in one piece."""
    _write(f"{directory}/.{name}", json.dumps(record).encode(), 0o600)
    os.rename(f"{directory}/.{name}", f"{directory}/{name}")


def make_durable(directory: Path | str, name: str) -> None:
    """Has a record survive a power cut once this returns."""
    for path in (f"{directory}/{name}", directory):
        handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            os.fsync(handle)
        finally:
            os.close(handle)


def read_record(directory: Path | str, name: str) -> dict[str, Any] | None:
    """One record of a step; None where it was not written, or a power cut has left none of it but its name."""
    try:
        return json.loads(files.content(f"{directory}/{name}"))
    except (FileNotFoundError, ValueError):
        return None


def is_cut_short(directory: Path) -> bool:
    """Whether nobody can tell any more what a step was to do, or what it waits for."""
    return any((directory / name).exists() and read_record(directory, name) is None for name in (PLAN, WAITS))


def take_lock(directory: Path) -> int | None:
    """Locks a step for its manager: the open lock, or None where a manager lives."""
    handle = os.open(directory / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(handle)
        return None
    return handle


def has_manager(directory: Path) -> bool:
    """Whether a step's manager lives."""
    handle = take_lock(directory)
    if handle is None:
        return True
    os.close(handle)
    return False


def _let_execute(script: str, uid: int, gid: int) -> None:
    """Lets a user read and execute a script that stays root's: who may write here can fill the disk, and no job of
    anybody would begin. Where the file system has no access control lists the script becomes the user's."""
    entries = ((_OWNER, 7, _NOBODY), (_USER, 5, uid), (_GROUP, 0, _NOBODY), (_MASK, 5, _NOBODY), (_OTHERS, 0, _NOBODY))
    try:
        os.setxattr(script, _ACL, struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries))
    except (OSError, AttributeError):  # a Mac has no setxattr
        os.chown(script, uid, gid, follow_symlinks=False)


def _write(path: str, content: bytes, mode: int) -> None:
    handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC | os.O_NOFOLLOW, mode)
    try:
        os.fchmod(handle, mode)
        while content:
            content = content[os.write(handle, content) :]
    finally:
        os.close(handle)


def _remove(directory: str) -> None:
    """Removes the directory of a step, in which nobody else can write."""
    try:
        for name in os.listdir(directory):
            os.unlink(f"{directory}/{name}")
        os.rmdir(directory)
    except FileNotFoundError as error:
        if error.filename != directory:
            shutil.rmtree(directory, ignore_errors=True)
    except OSError:
        shutil.rmtree(directory, ignore_errors=True)
