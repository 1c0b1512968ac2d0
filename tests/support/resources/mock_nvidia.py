"""Simulated NVIDIA GPUs: stand-ins for libnvidia-ml and libcuda, and the driver's files in /proc and /dev.

The real bindings and child processes run against them. A library reads its state from the files beside it.
"""

import functools
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

import pytest

from flurm.node.nvml import client

HANGS, CRASHES = -1, -2
"""Statuses with which a function does not return."""
A100 = "NVIDIA A100-SXM4-40GB"
_SOURCES = {client.LIBRARY: "mock_nvml.c", "libcuda.so.1": "mock_cuda.c"}


@functools.cache
def _compile(source: str) -> bytes:
    if shutil.which("cc") is None:
        pytest.skip("needs a C compiler")
    with tempfile.TemporaryDirectory() as directory:
        output = Path(directory, "library")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", output, Path(__file__).with_name(source), "-ldl"], check=True)
        return output.read_bytes()


def uuid_of(bus: int) -> str:
    """Return the UUID of the GPU on a PCI bus."""
    return f"GPU-{bus + 1:08x}-aaaa-bbbb-cccc-0123456789ab"


class MockNvidia:
    """The libraries in `directory`, and the driver's files below `root`."""

    def __init__(self, directory: Path, root: Path) -> None:
        self.directory, self.root, self._count, self._sequence = directory, root, 0, 0
        directory.mkdir(parents=True, exist_ok=True)
        for library, source in _SOURCES.items():
            (directory / library).write_bytes(_compile(source))
        self.set(gpus="", processes="")

    def activate(self, monkeypatch: pytest.MonkeyPatch) -> MockNvidia:
        """Let this process and its children find the libraries. Its own linker has already read LD_LIBRARY_PATH."""
        monkeypatch.setenv("LD_LIBRARY_PATH", str(self.directory), prepend=":")
        monkeypatch.setattr(client, "is_installed", lambda: True)
        return self

    def add_gpus(self, *minors: int, model: str = A100, proc_model: str | None = None, is_wsl: bool = False) -> None:
        """Add GPUs on the next PCI buses. WSL2 has one device file for all, and nothing in /proc."""
        for minor in minors:
            bus, self._count = self._count, self._count + 1
            self._append(self.directory / "gpus", f"{bus:x} {minor} {uuid_of(bus)} {model}\n")
            self._append(self.root / ("dev/dxg" if is_wsl else f"dev/nvidia{minor}"), "")
            if not is_wsl:
                information = f"Model: \t\t {proc_model or model}\nDevice Minor: \t {minor}\nGPU Excluded:\t No\n"
                self._append(self.root / f"proc/driver/nvidia/gpus/0000:{bus:02x}:00.0/information", information)

    def set(self, gpu: int | None = None, **values: object) -> None:
        """Set the status of functions or the value of properties, for one GPU or for all."""
        for name, value in values.items():
            (draft := self.directory / "draft").write_text(str(value))  # A query must not read half of it.
            draft.replace(self.directory / (name if gpu is None else f"{name}.{gpu}"))

    def log_xid(self, bus: int, xid: int, age_s: float = 0, instance: str = "") -> None:
        """Append an Xid event to the kernel log."""
        self._sequence += 1
        head = f"4,{self._sequence},{max(0, int((time.monotonic() - age_s) * 1e6))},-"
        device = f"PCI:0000:{bus:02x}:00 {instance}".strip()
        self._append(self.root / "dev/kmsg", f"{head};NVRM: Xid ({device}): {xid}, pid=7, name=python\n")

    @staticmethod
    def _append(path: Path, text: str) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("a") as file:
            file.write(text)
