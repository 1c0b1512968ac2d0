"""A Python that was built for old systems too. test_readme.py runs a cluster on a real one, conda-forge's."""

import errno
import os
import re
import signal
import subprocess
from pathlib import Path

import pytest

from flurm.node.loop import with_input
from flurm.portable import files, newer_calls, waiting
from flurm.portable.processes import linux

ROOT = Path(__file__).parents[2]
LACKING = (
    r"os\.(pidfd_open|P_PIDFD|memfd_create|MFD_|RWF_|copy_file_range)|signal\.pidfd_|select\.EPOLLEXCLUSIVE|F_\w*SEAL"
)


@pytest.fixture(autouse=True)
def _without_them(monkeypatch):
    for module, name in ((os, "pidfd_open"), (os, "memfd_create"), (signal, "pidfd_send_signal")):
        monkeypatch.delattr(module, name, raising=False)


def test_a_process_is_signalled_and_its_end_is_seen():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child, open(waiting.end_of(child.pid)) as end:
        assert not os.get_inheritable(end.fileno())
        assert with_input([end], 0) == []
        assert linux.signal_one(child.pid, signal.SIGKILL, lambda: True)
        assert with_input([end], 100)
    assert child.returncode == -signal.SIGKILL
    with pytest.raises(ProcessLookupError):
        waiting.end_of(1 << 30)


def test_a_file_without_a_name_is_in_memory_and_not_inherited():
    with files.nameless() as file:
        assert str(Path(f"/proc/self/fd/{file.fileno()}").readlink()).startswith("/memfd:")
        assert not os.get_inheritable(file.fileno())


def test_nothing_else_asks_python_for_what_it_may_lack():
    sources = (each for package in ("flurm", "actors", "protocol") for each in (ROOT / package).rglob("*.py"))
    assert [each.name for each in sources if re.search(LACKING, each.read_text())] == ["newer_calls.py"]


def test_a_kernel_without_handles_on_processes_signals_and_waits_all_the_same(monkeypatch):
    def lacking(pid):
        raise OSError(errno.ENOSYS, "Function not implemented")

    monkeypatch.setattr(newer_calls, "pidfd_open", lacking)
    monkeypatch.setattr(newer_calls, "has_pidfd", newer_calls.has_pidfd.__wrapped__)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child, open(waiting.end_of(child.pid)) as end:
        assert linux.signal_one(child.pid, signal.SIGKILL, lambda: True)
        assert with_input([end], 100)
