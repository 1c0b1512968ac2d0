"""Fallbacks for a Python built for old systems, without wrappers for newer system calls.

test_readme.py runs a cluster on a real build of this kind, from conda-forge.
"""

import errno
import os
import re
import signal
import subprocess
from pathlib import Path

import pytest

from flurm.node.event_loop import wait_readable
from flurm.portable import files, polling, syscalls
from flurm.portable.processes import linux

ROOT = Path(__file__).parents[3]
OPTIONAL_APIS = (
    r"os\.(pidfd_open|P_PIDFD|memfd_create|MFD_|RWF_|copy_file_range)|signal\.pidfd_|select\.EPOLLEXCLUSIVE|F_\w*SEAL"
)


@pytest.fixture(autouse=True)
def _remove_optional_apis(monkeypatch):
    for module, name in ((os, "pidfd_open"), (os, "memfd_create"), (signal, "pidfd_send_signal")):
        monkeypatch.delattr(module, name, raising=False)


def test_process_can_be_signalled_and_awaited():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child, open(polling.open_exit_fd(child.pid)) as exit_fd:
        assert not os.get_inheritable(exit_fd.fileno())
        assert wait_readable([exit_fd], 0) == []
        assert linux.send_signal(child.pid, signal.SIGKILL, lambda: True)
        assert wait_readable([exit_fd], 100)
    assert child.returncode == -signal.SIGKILL
    with pytest.raises(ProcessLookupError):
        polling.open_exit_fd(1 << 30)


def test_anonymous_file_is_a_non_inheritable_memfd():
    with files.open_anonymous_file() as file:
        assert str(Path(f"/proc/self/fd/{file.fileno()}").readlink()).startswith("/memfd:")
        assert not os.get_inheritable(file.fileno())


def test_only_fallback_module_uses_optional_apis():
    sources = (path for package in ("flurm", "actors", "protocol") for path in (ROOT / package).rglob("*.py"))
    assert [path.name for path in sources if re.search(OPTIONAL_APIS, path.read_text())] == ["syscalls.py"]


def test_signal_and_wait_work_on_kernel_without_pidfd(monkeypatch):
    def raise_enosys(pid):
        raise OSError(errno.ENOSYS, "Function not implemented")

    monkeypatch.setattr(syscalls, "pidfd_open", raise_enosys)
    monkeypatch.setattr(syscalls, "has_pidfd", syscalls.has_pidfd.__wrapped__)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child, open(polling.open_exit_fd(child.pid)) as exit_fd:
        assert linux.send_signal(child.pid, signal.SIGKILL, lambda: True)
        assert wait_readable([exit_fd], 100)
