"""The fatal Xid events that NVIDIA's driver has written to the kernel log.

NVML delivers events only to a process that keeps the GPUs open, which would prevent their reset and the unloading of
the driver. The kernel log also outlasts a restart of flurmd, and is empty after a reboot.
"""

import os
import re
import time
from collections.abc import Iterator
from pathlib import Path

FATAL_XIDS = {
    46: "stopped processing",
    48: "double-bit ECC error",
    62: "microcontroller halted",
    64: "memory remapping failed",
    74: "NVLink error",
    79: "fell off the bus",
    95: "uncontained memory error",
    110: "security fault",
    119: "GSP timeout",
    120: "GSP error",
    136: "link training failed",
    140: "unrecovered ECC error",
    143: "initialization failed",
    156: "resource retired",
    158: "fatal timeout",
}
"""The events after which NVIDIA's Xid catalog asks for a reset or a reboot.

109, a context switch timeout, is left out because an application can cause it.
"""
RECENT_S = 300
_MAX_READS, _READ_BYTES = 1 << 20, 1 << 16
_RECORD = re.compile(rb"(?m)^\d+,(\d+),(\d+),[^;\n]*;NVRM: Xid \((?:PCI:)?([0-9a-fA-F:]+)[^)\n]*\): (\d+)")
"""A function or a MIG instance may follow the slot, as in `Xid (PCI:0000:01:00 GPU-I:05): 48`."""


class XidLog:
    """The first fatal event of each GPU that has not been repaired since."""

    def __init__(self) -> None:
        """Start before the first reading of the log."""
        self.events: dict[str, int] = {}
        """The Xid by PCI address."""
        self._last_sequence = -1
        self._since_us: float | None = None

    def read(self, root: Path, *, is_in_service: bool) -> None:
        """Add the new events. At the first reading, a node that is in service ignores all but the recent ones."""
        if self._since_us is None:
            self._since_us = (time.monotonic() - RECENT_S) * 1e6 if is_in_service else 0
        for sequence, time_us, slot, xid in (record for data in _read_log(root) for record in _RECORD.findall(data)):
            if int(sequence) > self._last_sequence:
                self._last_sequence = int(sequence)
                if int(xid) in FATAL_XIDS and int(time_us) >= self._since_us:
                    self.events.setdefault(f"{slot.decode().lower()}.0", int(xid))


def _read_log(root: Path) -> Iterator[bytes]:
    """Yield the kernel's log records. There are none in most containers, or for users under kernel.dmesg_restrict."""
    try:
        fd = os.open(root / "dev/kmsg", os.O_RDONLY | os.O_NONBLOCK)
    except FileNotFoundError, PermissionError:
        return
    try:
        for _ in range(_MAX_READS):
            try:
                data = os.read(fd, _READ_BYTES)
            except BrokenPipeError:  # The next record has just been overwritten.
                continue
            except OSError:  # EAGAIN marks the end of the log.
                return
            if not data:
                return
            yield data
    finally:
        os.close(fd)
