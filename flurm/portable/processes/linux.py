"""The process table from /proc. Signals use a pidfd where available, which is safe against PID reuse."""

import contextlib
import os
import resource
from collections.abc import Callable
from pathlib import Path

import flurm.portable.processes.signal_by_pid as by_number
from flurm.portable import syscalls
from flurm.portable.files import read_small_file
from flurm.portable.processes.records import Dispositions, ProcessInfo, ProcessUsage

_TICKS = os.sysconf("SC_CLK_TCK")


def list_pids() -> list[int]:
    """Return the PIDs of all processes."""
    return [int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdigit()]


def get_process_info(pid: int) -> ProcessInfo | None:
    """Return a process's parent, group, session and start time in ticks since boot, or None if it is gone."""
    try:
        fields = _read_stat_fields(pid)
    except OSError:
        return None
    return ProcessInfo(
        int(fields[1]), int(fields[2]), int(fields[3]), int(fields[19]), fields[0] in b"ZX", fields[0] == b"T"
    )


def children_of(pid: int) -> list[int]:
    """Return the PIDs of the children of all of a process's threads."""
    children: list[int] = []
    try:
        threads = os.listdir(f"/proc/{pid}/task")  # noqa: PTH208  # Only the names are needed.
    except OSError:
        return children
    for thread in threads:
        with contextlib.suppress(OSError):
            children.extend(int(child) for child in Path(f"/proc/{pid}/task/{thread}/children").read_bytes().split())
    return children


def orphans_of(leader: int) -> list[int]:
    """Return the orphans in a session: always none on Linux, where the leader adopts them as a subreaper."""
    return []


def send_signal(pid: int, signum: int, is_target: Callable[[], bool]) -> bool:
    """Signal a process if `is_target()` confirms its identity, and return whether the signal was sent.

    The check runs after the pidfd is opened, so it applies to the process that receives the signal. Raises
    PermissionError.
    """
    if not syscalls.has_pidfd():
        return by_number.send_signal(pid, signum, is_target)
    try:
        pidfd = syscalls.pidfd_open(pid)
    except ProcessLookupError, ValueError:
        return False
    try:
        if not is_target():
            return False
        syscalls.pidfd_send_signal(pidfd, signum)
    except ProcessLookupError:
        return False
    finally:
        os.close(pidfd)
    return True


def has_open(pid: int, path: Path) -> bool:
    """Return whether a process has a file open; False if it cannot be inspected."""
    try:
        target = path.stat()
        fd_paths = list(Path(f"/proc/{pid}/fd").iterdir())
    except OSError:
        return False
    for fd_path in fd_paths:
        with contextlib.suppress(OSError):
            if os.path.samestat(fd_path.stat(), target):
                return True
    return False


def has_socket(pid: int, inode: int) -> bool:
    """Return whether a process has the socket with this inode open.

    Its files are not accessed, because their file system may hang.
    """
    try:
        fd_paths = list(Path(f"/proc/{pid}/fd").iterdir())
    except OSError:
        return False
    for fd_path in fd_paths:
        with contextlib.suppress(OSError):
            if str(fd_path.readlink()) == f"socket:[{inode}]":
                return True
    return False


def name_of(pid: int) -> str | None:
    """Return a process's command name as in `ps -o comm`, or None if it does not exist."""
    try:
        return Path(f"/proc/{pid}/comm").read_text(errors="replace").rstrip("\n")
    except OSError:
        return None


def user_of(pid: int) -> int | None:
    """Return a process's real UID, or None if it does not exist."""
    try:
        return _read_proc_values(pid, "status")[b"Uid"]
    except OSError:
        return None


def has_variable(pid: int, name: str, value: str) -> bool:
    """Return whether a process was started with `name=value` in its environment."""
    try:
        return f"{name}={value}".encode() in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
    except OSError:
        return False


def read_argv(pid: int) -> list[str]:
    """Return a process's arguments, or none if it is gone. This blocks if its memory does."""
    try:
        return os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).rstrip("\0").split("\0")
    except OSError:
        return []


def read_dispositions(pid: int) -> Dispositions:
    """Return what a process does with signals. One that is gone has the defaults."""
    status = _read_status_words(pid)
    masks = (int(status.get(name, [b"0"])[0], 16) for name in (b"SigCgt:", b"SigIgn:"))
    return Dispositions(*(frozenset(bit + 1 for bit in range(64) if mask >> bit & 1) for mask in masks))


def is_deaf_init(pid: int, signum: int) -> bool:
    """Return whether the kernel drops a signal, because the first process of a PID namespace does not catch it."""
    return _read_status_words(pid).get(b"NSpid:", [])[-1:] == [b"1"] and signum not in read_dispositions(pid).caught


def find_fatal_signal(pid: int) -> int | None:
    """Return the signal that a zombie has died of, or None for any other process."""
    try:
        fields = _read_stat_fields(pid)
    except OSError:
        return None
    status = int(fields[49]) if fields[0] == b"Z" else 0
    return os.WTERMSIG(status) if os.WIFSIGNALED(status) else None


def anon_rss_of(pid: int) -> int:
    """Return a process's resident anonymous and shared memory in bytes, excluding mapped files."""
    try:
        kib = _read_proc_values(pid, "status")
    except OSError:
        return 0
    return (kib.get(b"RssAnon", 0) + kib.get(b"RssShmem", 0)) << 10


def pss_of(pid: int) -> int:
    """Return a process's anonymous and shared memory in bytes, with shared pages divided among their users.

    The caller must be single-threaded.
    """
    try:
        kib = _smaps_rollup(pid)
    except OSError:  # A process must not escape its limit by making itself unreadable.
        return anon_rss_of(pid)
    if b"Pss_Anon" in kib:
        return (kib[b"Pss_Anon"] + kib[b"Pss_Shmem"]) << 10
    return min(kib.get(b"Pss", 0) << 10, anon_rss_of(pid))  # Before Linux 5.3, the only figure includes files.


def _smaps_rollup(pid: int) -> dict[bytes, int]:
    """Return a process's memory totals from /proc/PID/smaps_rollup in KiB, by field name.

    If root is denied access, it briefly takes the owner's effective IDs, so the caller must be single-threaded. Raises
    OSError.
    """
    try:
        return _read_proc_values(pid, "smaps_rollup")
    except PermissionError:
        if os.geteuid() != 0:
            raise
    # Root in a container usually lacks CAP_SYS_PTRACE, and can read the file only as the owner of the process.
    owner, own_gid = Path(f"/proc/{pid}").stat(), os.getegid()
    try:
        os.setegid(owner.st_gid)
        os.seteuid(owner.st_uid)
        return _read_proc_values(pid, "smaps_rollup")
    finally:
        os.seteuid(0)
        os.setegid(own_gid)


def get_process_usage(pid: int) -> ProcessUsage | None:
    """Return a process's CPU time, memory and page faults, or None if it has exited."""
    try:
        stat, kib = _read_stat_fields(pid), _read_proc_values(pid, "status")
        cpu_ms, faults = sum(map(int, stat[11:15])) * 1000 // _TICKS, int(stat[9]) + int(stat[10])
        return ProcessUsage(cpu_ms, kib[b"VmRSS"] << 10, kib[b"VmSize"] << 10, faults, kib[b"VmHWM"] << 10)
    except OSError, LookupError:
        return None


def get_io_bytes(pid: int) -> tuple[int, int]:
    """Return the bytes (read, written) by a process and its reaped children."""
    try:
        counts = _read_proc_values(pid, "io")
    except OSError:
        return 0, 0
    return counts[b"rchar"], counts[b"wchar"]


def reap() -> tuple[int, int, resource.struct_rusage, tuple[int, int]] | None:
    """Reap an exited child and return (pid, wait status, rusage, (bytes read, bytes written)).

    Return None if no child has exited. Raises ChildProcessError if there are no children.
    """
    if os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None:
        return None
    before = get_io_bytes(os.getpid())
    pid, status, rusage = os.wait4(-1, 0)
    after = get_io_bytes(os.getpid())
    return pid, status, rusage, (after[0] - before[0], after[1] - before[1])


def _read_stat_fields(pid: int) -> list[bytes]:
    """Return the fields of /proc/PID/stat that follow the command name."""
    return read_small_file(f"/proc/{pid}/stat").rpartition(b")")[2].split()


def _read_proc_values(pid: int, name: str) -> dict[bytes, int]:
    """Parse the numeric "key: value" lines of a file in /proc/PID."""
    lines = (line.split() for line in read_small_file(f"/proc/{pid}/{name}").splitlines())
    return {tokens[0].rstrip(b":"): int(tokens[1]) for tokens in lines if tokens[1:] and tokens[1].isdigit()}


def _read_status_words(pid: int) -> dict[bytes, list[bytes]]:
    """Return the words of each line of /proc/PID/status by the first, or nothing if the process is gone."""
    try:
        lines = map(bytes.split, read_small_file(f"/proc/{pid}/status").splitlines())
    except OSError:
        return {}
    return {words[0]: words[1:] for words in lines if words}
