"""Named process groups, like OTP's `pg`.

A process may join a group several times. It remains a member until it has left as many times or has exited. A group's
monitors are notified of every change. Changes take the system lock, which message delivery does not need.
"""

from typing import Any

from flurm.otp.errors import NoProcess
from flurm.otp.messages import GroupChanged, MonitorRef, Pid
from flurm.otp.ports import ProcessPort


class GroupsMixin:
    """The `System` methods that manage process groups."""

    lock: Any
    _groups: dict[Any, list[Pid]]
    _group_monitors: dict[Any, dict[MonitorRef, ProcessPort]]

    def find(self, target: str | Pid) -> ProcessPort | None:
        """Return the live process with this name or pid, or None. Implemented by the system."""
        raise NotImplementedError

    def join(self, group: Any, *pids: Pid) -> None:
        """Add processes to `group`. Raises NoProcess if one does not exist."""
        with self.lock:
            for pid in pids:
                if self.find(pid) is None:
                    raise NoProcess(pid)
            self._groups.setdefault(group, []).extend(pids)
        self._notify_group_monitors(group, "join", pids)

    def leave(self, group: Any, *pids: Pid) -> bool:
        """Remove one membership of each pid from `group`. Return False if none was a member."""
        with self.lock:
            members = self._groups.get(group, [])
            removed = tuple(pid for pid in pids if pid in members)
            for pid in removed:
                members.remove(pid)
            if not members:
                self._groups.pop(group, None)
        self._notify_group_monitors(group, "leave", removed)
        return bool(removed)

    def members(self, group: Any) -> list[Pid]:
        """Return a group's members in join order, with one entry per join."""
        return list(self._groups.get(group, ()))

    def which_groups(self) -> list[Any]:
        """Return all groups that have members."""
        return list(self._groups)

    def monitor_group(self, watcher: ProcessPort, group: Any) -> tuple[MonitorRef, list[Pid]]:
        """Subscribe `watcher` to `GroupChanged`. Return the monitor reference and the current members."""
        ref = MonitorRef(group, None)
        with self.lock:
            watcher.ensure_alive()
            self._group_monitors.setdefault(group, {})[ref] = watcher
            return ref, self.members(group)

    def demonitor_group(self, ref: MonitorRef) -> None:
        """Cancel a group monitor."""
        with self.lock:
            watchers = self._group_monitors.get(ref.target, {})
            watchers.pop(ref, None)
            if not watchers:
                self._group_monitors.pop(ref.target, None)

    def leave_all(self, process: Any) -> None:
        """Remove an exited process from all groups and cancel its group monitors. Internal to the runtime."""
        if not self._groups and not self._group_monitors:
            return
        for group in self.which_groups():
            join_count = self.members(group).count(process.pid)
            for _ in range(join_count):
                self.leave(group, process.pid)
        for watchers in list(self._group_monitors.values()):
            for ref, watcher in list(watchers.items()):
                if watcher is process:
                    self.demonitor_group(ref)

    def _notify_group_monitors(self, group: Any, kind: str, pids: tuple[Pid, ...]) -> None:
        """Tell the actors that monitor a process group that `pids` joined or left, as `kind` says."""
        if not pids:
            return
        for ref, watcher in list(self._group_monitors.get(group, {}).items()):
            watcher.put_info(GroupChanged(ref, kind, group, pids))
