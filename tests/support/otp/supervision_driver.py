"""A driver that runs the pure supervision state machine and records its actions."""

from typing import Any

from flurm.otp import Child, Supervisor
from flurm.otp.supervision import (
    Ignored,
    RetryLater,
    StartChild,
    Started,
    StartFailed,
    StopChild,
    StopChildren,
    Supervision,
    SupervisorReport,
)


class SupervisionDriver:
    """A supervisor state machine whose actions are recorded instead of executed.

    `actions` holds entries such as "start a", "stop a1" and "retry a". Pids are strings: "a1" is the first incarnation
    of child a. A start fails while the child's id is in `broken`, and is ignored while it is in `ignored`.
    """

    def __init__(self, *ids_or_children: str | Child, **flags: Any) -> None:
        children = tuple(child if isinstance(child, Child) else Child(child, "m:Worker") for child in ids_or_children)
        self.machine = Supervision(Supervisor(children=children, **flags))
        self.actions: list[str] = []
        self.reports: list[tuple[str, str, Any]] = []
        self.retries: list[Any] = []
        self.broken: set[str] = set()
        self.ignored: set[str] = set()
        self.stop_reasons: dict[str, Any] = {}
        self.args: list[dict[str, Any]] = []
        self._count: dict[str, int] = {}
        self.now_s = 0.0

    def init(self) -> Any:
        return self._run(self.machine.init())

    def started(self) -> SupervisionDriver:
        """Start all children, clear the recorded actions and return self."""
        assert self.init() is None
        self.actions.clear()
        return self

    def exit_child(self, pid: str, reason: Any = "abnormal") -> bool:
        """Report a child's exit, and return whether the supervisor keeps running."""
        return self._run(self.machine.child_exited(pid, reason, self.now_s))

    def retry(self) -> bool:
        """Run the oldest pending restart retry, and return whether the supervisor keeps running."""
        return self._run(self.machine.retry(self.retries.pop(0), self.now_s))

    def invoke(self, method: str, *args: Any) -> Any:
        """Run the named method of the state machine and return its result."""
        return self._run(getattr(self.machine, method)(*args))

    def children(self) -> dict[str, Any]:
        """Return the pid of each child, by child id."""
        return {id: pid for id, pid, _kind in self.machine.which_children()}

    def _run(self, plan: Any) -> Any:
        """Perform each action that the generator `plan` yields, and return its result."""
        result = None
        try:
            while True:
                result = self._perform(plan.send(result))
        except StopIteration as stop:
            return stop.value

    def _perform(self, action: Any) -> Any:
        match action:
            case StartChild(spec, args, name):
                return self._start(name or spec.id, args)
            case StopChild(pid, _spec):
                self.actions.append(f"stop {pid}")
                return self.stop_reasons.get(pid, "shutdown")
            case StopChildren(pids, _spec):
                self.actions.append(f"stop {' '.join(pids)}")
                return [(pid, self.stop_reasons.get(pid, "shutdown")) for pid in pids]
            case RetryLater(key):
                self.actions.append(f"retry {key}")
                self.retries.append(key)
            case SupervisorReport(kind, id, _pid, reason):
                self.reports.append((kind, id, reason))
        return None

    def _start(self, id: str, args: dict[str, Any]) -> Any:
        self.actions.append(f"start {id}")
        self.args.append(args)
        if id in self.broken:
            return StartFailed("broken")
        if id in self.ignored:
            return Ignored()
        self._count[id] = self._count.get(id, 0) + 1
        return Started(f"{id}{self._count[id]}")
