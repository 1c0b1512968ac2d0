"""Processes by /proc. They are signalled through a handle (pidfd), which never means another, where there is one."""

from __future__ import annotations

import contextlib
import os
import resource
from collections.abc import Callable
from pathlib import Path

import flurm.portable.processes.by_number as by_number
from flurm.portable import newer_calls
from flurm.portable.files import content
from flurm.portable.processes.records import Facts, Use

_TICKS = os.sysconf("SC_CLK_TCK")


def numbers() -> list[int]:
    """Of all processes."""
    return [int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdigit()]


def facts_of(pid: int) -> Facts | None:
    """None where there is no such process. It started so many clock ticks after the boot."""
    try:
        fields = _stat(pid)
    except OSError:
        return None
    return Facts(int(fields[1]), int(fields[2]), int(fields[3]), int(fields[19]), fields[0] in b"ZX")


def children_of(pid: int) -> list[int]:
    """Those of all its threads."""
    found: list[int] = []
    try:
        threads = os.listdir(f"/proc/{pid}/task")  # noqa: PTH208 (a plain list of names is what is wanted)
    except OSError:
        return found
    for thread in threads:
        with contextlib.suppress(OSError):
            found.extend(int(word) for word in Path(f"/proc/{pid}/task/{thread}/children").read_bytes().split())
    return found


def orphans_of(leader: int) -> list[int]:
    """Who lives in a session and is no longer below its leader: nobody, as that adopts them."""
    return []


def signal_one(pid: int, signum: int, is_meant: Callable[[], bool]) -> bool:
    """Sends a signal to the process that has a number, where it is the one that is meant; whether it was sent.

    `is_meant` is asked once there is a handle on the process: what holds then holds for whom the signal reaches.
    Raises PermissionError.
    """
    if not newer_calls.has_pidfd():
        return by_number.signal_one(pid, signum, is_meant)
    try:
        handle = newer_calls.pidfd_open(pid)
    except (ProcessLookupError, ValueError):
        return False
    try:
        if not is_meant():
            return False
        newer_calls.pidfd_send_signal(handle, signum)
    except ProcessLookupError:
        return False
    finally:
        os.close(handle)
    return True


def has_open(pid: int, path: Path) -> bool:
    """Whether a process has a file open, as far as this one may know."""
    try:
        wanted = path.stat()
        handles = list(Path(f"/proc/{pid}/fd").iterdir())
    except OSError:
        return False
    for handle in handles:
        with contextlib.suppress(OSError):
            if os.path.samestat(handle.stat(), wanted):
                return True
    return False


def has_socket(pid: int, inode: int) -> bool:
    """Whether a process has a socket open. No file that it has is touched: its file system may hang."""
    try:
        handles = list(Path(f"/proc/{pid}/fd").iterdir())
    except OSError:
        return False
    for handle in handles:
        with contextlib.suppress(OSError):
            if str(handle.readlink()) == f"socket:[{inode}]":
                return True
    return False


def name_of(pid: int) -> str | None:
    """What `ps -o comm` calls it; None where there is no such process."""
    try:
        return Path(f"/proc/{pid}/comm").read_text(errors="replace").rstrip("\n")
    except OSError:
        return None


def user_of(pid: int) -> int | None:
    """Its real uid; None where there is no such process."""
    try:
        return _numbers(pid, "status")[b"Uid"]
    except OSError:
        return None


def has_variable(pid: int, name: str, value: str) -> bool:
    """Whether a process was started with that in its environment."""
    try:
        return f"{name}={value}".encode() in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
    except OSError:
        return False


def own_memory_of(pid: int) -> int:
    """Bytes that a process holds by itself: anonymous and shared memory, without mapped files."""
    try:
        kib = _numbers(pid, "status")
    except OSError:
        return 0
    return (kib.get(b"RssAnon", 0) + kib.get(b"RssShmem", 0)) << 10


def pss_of(pid: int) -> int:
    """Return `own_memory_of`, with each shared page divided among its users. The caller must be single-threaded."""
    try:
        kib = _smaps_rollup(pid)
    except OSError:  # A process must not escape its limit by making itself unreadable.
        return own_memory_of(pid)
    if b"Pss_Anon" in kib:
        return (kib[b"Pss_Anon"] + kib[b"Pss_Shmem"]) << 10
    return min(kib.get(b"Pss", 0) << 10, own_memory_of(pid))  # Before Linux 5.3, the only figure includes files.


def _smaps_rollup(pid: int) -> dict[bytes, int]:
    try:
        return _numbers(pid, "smaps_rollup")
    except PermissionError:
        if os.geteuid() != 0:
            raise
    # Root in a container usually lacks CAP_SYS_PTRACE, and can read the file only as the owner of the process.
    owner, own_gid = Path(f"/proc/{pid}").stat(), os.getegid()
    try:
        os.setegid(owner.st_gid)
        os.seteuid(owner.st_uid)
        return _numbers(pid, "smaps_rollup")
    finally:
        os.seteuid(0)
        os.setegid(own_gid)


def use_of(pid: int) -> Use | None:
    """None where it has ended."""
    try:
        stat, kib = _stat(pid), _numbers(pid, "status")
        cpu_ms, faults = sum(map(int, stat[11:15])) * 1000 // _TICKS, int(stat[9]) + int(stat[10])
        return Use(cpu_ms, kib[b"VmRSS"] << 10, kib[b"VmSize"] << 10, faults, kib[b"VmHWM"] << 10)
    except (OSError, LookupError):
        return None


def moved_by(pid: int) -> tuple[int, int]:
    """Bytes that it has read and written, with the children that it has waited for."""
    try:
        counts = _numbers(pid, "io")
    except OSError:
        return 0, 0
    return counts[b"rchar"], counts[b"wchar"]


def reap() -> tuple[int, int, resource.struct_rusage, tuple[int, int]] | None:
    """A child that has ended: its number, wait status, what it has used, and the bytes that it has read and written.

    Raises ChildProcessError where there is no child at all.
    """
    if os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None:
        return None
    before = moved_by(os.getpid())
    pid, status, used = os.wait4(-1, 0)
    after = moved_by(os.getpid())
    return pid, status, used, (after[0] - before[0], after[1] - before[1])


def _stat(pid: int) -> list[bytes]:
    return content(f"/proc/{pid}/stat").rpartition(b")")[2].split()


def _numbers(pid: int, name: str) -> dict[bytes, int]:
    lines = (line.split() for line in content(f"/proc/{pid}/{name}").splitlines())
    return {words[0].rstrip(b":"): int(words[1]) for words in lines if words[1:] and words[1].isdigit()}
