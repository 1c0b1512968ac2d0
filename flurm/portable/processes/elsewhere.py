"""Processes by psutil, for a system without /proc: what `linux` says of each function holds, unless it is said here."""

from __future__ import annotations

import contextlib
import os
import resource
from pathlib import Path

import psutil

import flurm.portable.processes.by_number as by_number
from flurm.portable.processes.records import Facts, Use

_GONE = (psutil.Error, OSError, ValueError)


def numbers() -> list[int]:
    """Of all processes."""
    return psutil.pids()


def facts_of(pid: int) -> Facts | None:
    """It started so many milliseconds after 1970. A Mac tells nothing of a zombie."""
    try:
        process = psutil.Process(pid)
        start, has_ended = round(process.create_time() * 1000), process.status() == psutil.STATUS_ZOMBIE
        return Facts(process.ppid(), os.getpgid(pid), os.getsid(pid), start, has_ended)
    except _GONE:
        return None


def children_of(pid: int) -> list[int]:
    """Found by asking every process for its parent."""
    try:
        return [child.pid for child in psutil.Process(pid).children()]
    except _GONE:
        return []


def orphans_of(leader: int) -> list[int]:
    """Who lives in a session while its parent does not. One that has left the session too is lost from sight."""
    members = {}
    for pid in numbers():
        with contextlib.suppress(OSError):
            if pid and os.getsid(pid) == leader and (facts := facts_of(pid)):
                members[pid] = facts
    return [pid for pid, each in members.items() if pid != leader and each.parent not in members and not each.has_ended]


signal_one = by_number.signal_one


def has_open(pid: int, path: Path) -> bool:
    """Whether a process has a file open, as far as this one may know."""
    try:
        return str(path.resolve()) in [each.path for each in psutil.Process(pid).open_files()]
    except _GONE:
        return False


def has_socket(pid: int, inode: int) -> bool:
    """Sockets have no such number here."""
    return False


def name_of(pid: int) -> str | None:
    """What `ps -o comm` calls it; None where there is no such process."""
    try:
        return str(psutil.Process(pid).name())
    except psutil.Error:
        return None


def user_of(pid: int) -> int | None:
    """Its real uid; None where there is no such process."""
    try:
        return int(psutil.Process(pid).uids().real)
    except psutil.Error:
        return None


def has_variable(pid: int, name: str, value: str) -> bool:
    """Whether a process was started with that in its environment."""
    try:
        return psutil.Process(pid).environ().get(name) == value
    except _GONE:
        return False


def own_memory_of(pid: int) -> int:
    """All that is resident: mapped files are not told apart."""
    use = use_of(pid)
    return use.memory if use else 0


def pss_of(pid: int) -> int:
    """Return the resident size, because only Linux reports proportional set sizes."""
    return own_memory_of(pid)


def use_of(pid: int) -> Use | None:
    """Without faults, and the peak is what it has now."""
    try:
        process = psutil.Process(pid)
        memory, times = process.memory_info(), process.cpu_times()
    except _GONE:
        return None
    return Use(int(sum(times[:4]) * 1000), memory.rss, memory.vms, 0, memory.rss)


def moved_by(pid: int) -> tuple[int, int]:
    """Nobody counts that."""
    return 0, 0


def reap() -> tuple[int, int, resource.struct_rusage, tuple[int, int]] | None:
    """A child that has ended. Raises ChildProcessError where there is no child at all."""
    pid, status, used = os.wait4(-1, os.WNOHANG)
    return (pid, status, used, (0, 0)) if pid else None
