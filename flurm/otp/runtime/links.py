"""Links and monitors, which notify other processes when a process exits.

A link is mutual and propagates the exit, unless the other process traps exits. A monitor is one-way and sends one
`Down` message. Both are recorded at both ends, so that the exit of either process removes the entry. Changes take the
system lock, which message delivery does not need.
"""

from typing import Any

from flurm.otp.messages import Down, MonitorRef, Pid
from flurm.otp.ports import ProcessPort


class LinksMixin:
    """The `System` methods that manage links and monitors."""

    lock: Any
    monitored: dict[MonitorRef, Any]

    def find(self, target: str | Pid) -> ProcessPort | None:
        """Return the live process with this name or pid, or None. Implemented by the system."""
        raise NotImplementedError

    def monitor(self, watcher: ProcessPort, target: str | Pid) -> MonitorRef:
        """Send `watcher` one `Down` message when `target` exits, or immediately if it does not exist."""
        with self.lock:
            watcher.ensure_alive()
            process = self.find(target)
            ref = MonitorRef(target, process.pid if process is not None else None)
            if process is not None:
                process.monitors[ref] = watcher
                watcher.watching[ref] = None
                self.monitored[ref] = process
                return ref
        watcher.put_info(Down(ref, target, None, "noproc"))
        return ref

    def demonitor(self, ref: MonitorRef) -> None:
        """Cancel a monitor."""
        with self.lock:
            watcher = self.drop_monitor(ref)
            if watcher is not None:
                watcher.watching.pop(ref, None)

    def drop_monitor(self, ref: MonitorRef) -> ProcessPort | None:
        """Remove a monitor from its target and return the watcher, if any.

        Internal to the runtime. The caller must hold the system lock.
        """
        process = self.monitored.pop(ref, None)
        return process.monitors.pop(ref, None) if process is not None else None

    def send_down(self, watcher: ProcessPort, ref: MonitorRef, reason: Any) -> None:
        """Send `Down` to a watcher, unless it has cancelled the monitor. Internal to the runtime."""
        with self.lock:
            if self.monitored.pop(ref, None) is None:
                return
            watcher.watching.pop(ref, None)
        watcher.put_info(Down(ref, ref.target, ref.pid, reason))

    def link(self, process: ProcessPort, target: str | Pid) -> None:
        """Link two processes. If `target` does not exist, send `process` a `noproc` exit signal."""
        with self.lock:
            process.ensure_alive()
            other = self.find(target)
            if other is not None:
                process.links[other] = None
                other.links[process] = None
                return
        process.put_exit(target if isinstance(target, Pid) else None, "noproc")

    def unlink(self, process: ProcessPort, target: str | Pid) -> None:
        """Remove the link between two processes."""
        with self.lock:
            other = self.find(target)
            if other is not None:
                process.links.pop(other, None)
                other.links.pop(process, None)
