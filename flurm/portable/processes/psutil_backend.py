"""The process table through psutil, for systems without /proc.

Each function behaves like its counterpart in `linux` unless its docstring says otherwise.
"""

import contextlib
import os
import resource
from pathlib import Path

import psutil

import flurm.portable.processes.signal_by_pid as by_number
from flurm.portable.processes.records import ProcessInfo, ProcessUsage

_LOOKUP_ERRORS = (psutil.Error, OSError, ValueError)


def list_pids() -> list[int]:
    """Return the PIDs of all processes."""
    return psutil.pids()


def get_process_info(pid: int) -> ProcessInfo | None:
    """Return a process's parent, group, session and start time in epoch milliseconds, or None if it is gone.

    macOS reports nothing for a zombie.
    """
    try:
        process = psutil.Process(pid)
        start, status = round(process.create_time() * 1000), process.status()
        has_ended, is_stopped = status == psutil.STATUS_ZOMBIE, status == psutil.STATUS_STOPPED
        return ProcessInfo(process.ppid(), os.getpgid(pid), os.getsid(pid), start, has_ended, is_stopped)
    except _LOOKUP_ERRORS:
        return None


def children_of(pid: int) -> list[int]:
    """Return the PIDs of a process's children, found by scanning all processes."""
    try:
        return [child.pid for child in psutil.Process(pid).children()]
    except _LOOKUP_ERRORS:
        return []


def orphans_of(leader: int) -> list[int]:
    """Return the live members of a session whose parent is not in it. Those that left the session are missed."""
    members = {}
    for pid in list_pids():
        with contextlib.suppress(OSError):
            if pid and os.getsid(pid) == leader and (info := get_process_info(pid)):
                members[pid] = info
    return [
        pid
        for pid, member in members.items()
        if pid != leader and member.parent not in members and not member.has_ended
    ]


send_signal = by_number.send_signal


def has_open(pid: int, path: Path) -> bool:
    """Return whether a process has a file open; False if it cannot be inspected."""
    try:
        return str(path.resolve()) in [file.path for file in psutil.Process(pid).open_files()]
    except _LOOKUP_ERRORS:
        return False


def has_socket(pid: int, inode: int) -> bool:
    """Return False, because sockets have no inode number on this system."""
    return False


def name_of(pid: int) -> str | None:
    """Return a process's command name as in `ps -o comm`, or None if it does not exist."""
    try:
        return str(psutil.Process(pid).name())
    except psutil.Error:
        return None


def user_of(pid: int) -> int | None:
    """Return a process's real UID, or None if it does not exist."""
    try:
        return int(psutil.Process(pid).uids().real)
    except psutil.Error:
        return None


def has_variable(pid: int, name: str, value: str) -> bool:
    """Return whether a process was started with `name=value` in its environment."""
    try:
        return psutil.Process(pid).environ().get(name) == value
    except _LOOKUP_ERRORS:
        return False


def anon_rss_of(pid: int) -> int:
    """Return a process's whole resident size in bytes, since mapped files cannot be excluded here."""
    usage = get_process_usage(pid)
    return usage.memory if usage else 0


def pss_of(pid: int) -> int:
    """Return the resident size, because only Linux reports proportional set sizes."""
    return anon_rss_of(pid)


def get_process_usage(pid: int) -> ProcessUsage | None:
    """Return a process's usage, or None if it is gone. Faults are 0, and the peak is the current size."""
    try:
        process = psutil.Process(pid)
        memory, times = process.memory_info(), process.cpu_times()
    except _LOOKUP_ERRORS:
        return None
    return ProcessUsage(int(sum(times[:4]) * 1000), memory.rss, memory.vms, 0, memory.rss)


def get_io_bytes(pid: int) -> tuple[int, int]:
    """Return (0, 0), because this system does not count the bytes read and written."""
    return 0, 0


def reap() -> tuple[int, int, resource.struct_rusage, tuple[int, int]] | None:
    """Reap an exited child and return (pid, wait status, rusage, (0, 0)), or None if none has exited.

    Raises ChildProcessError if there are no children.
    """
    pid, status, rusage = os.wait4(-1, os.WNOHANG)
    return (pid, status, rusage, (0, 0)) if pid else None
