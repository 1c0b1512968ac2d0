"""The threaded runtime: one thread and one `SimpleQueue` per process, in real time."""

import queue
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

from flurm.otp.gen_server import GenServer
from flurm.otp.messages import Pid
from flurm.otp.runtime.process import CAST, Process
from flurm.otp.runtime.sender import Outcome, Sender
from flurm.otp.runtime.system import DEFAULT_PURPOSE, SystemCore
from flurm.otp.runtime.timers import ThreadTimers
from flurm.otp.specs import Child, Supervisor
from flurm.util.supervised_threads import count_service_restarts, link_service_threads, release_actor
from flurm.util.threads import ProcessThread, ThreadCounts, background_thread, count_threads_by_owner

KILLED_THREAD_PURPOSE = "still runs a callback of a killed process"


class _ThreadState(threading.local):
    """Thread-local storage for the actor process that the thread is running.

    The class default saves non-actor threads an AttributeError per message.
    """

    process: Process | None = None


thread_state = _ThreadState()


def current() -> Process | None:
    """Return the actor process that is running on the calling thread, or None."""
    return thread_state.process


class ThreadProcess(Process):
    """An actor process that runs on its own thread."""

    def __init__(self, *args: Any) -> None:
        """Create the process and its mailbox without starting a thread; `args` are those of `Process`."""
        self.actor_inbox = self._create_inbox()
        self.actor_stopped = threading.Event()
        super().__init__(*args)

    @staticmethod
    def _create_inbox() -> Any:
        """Create the actor's mailbox."""
        return queue.SimpleQueue()

    def run(self) -> None:
        """Start a daemon thread, named after the actor, that runs its message loop."""
        thread = ProcessThread(target=self._actor_loop, name=self.label, daemon=True)
        thread.process = self
        thread.start()

    def _actor_loop(self) -> None:
        """Run the actor's `init` and message loop on this thread until it exits, then drop its state."""
        thread_state.process = self
        try:
            self._init_and_run()
        finally:
            thread_state.process = None
            self._release_memory()

    def finish(self, reason: Any, tell_parent: bool = True) -> bool:
        """Mark the process as exited, like `Process.finish`, and stop its threads if it was killed."""
        if is_first := super().finish(reason, tell_parent):
            release_actor(self, is_killed=reason == "killed")
        return is_first


class System[E](SystemCore[E]):
    """An actor system that runs each process on its own thread. All methods are thread-safe."""

    def __init__(self, env: E | None = None) -> None:
        """Create a threaded actor system whose actors share the dependencies in `env`.

        This also sets the interpreter's thread switch interval to 2 ms.
        """
        sys.setswitchinterval(0.002)
        super().__init__(env, threading.RLock())
        self._timers = ThreadTimers(self.info)

    current = staticmethod(current)
    new_outcome = staticmethod(Outcome)
    new_event = staticmethod(threading.Event)
    new_sender = staticmethod(Sender)
    now_s = staticmethod(time.time)
    monotonic_s = staticmethod(time.monotonic)

    def cast(self, target: str | Pid, message: Any) -> None:
        """Send a message to the target's `handle_cast`. This inlines `SystemCore.cast` for speed."""
        process = self._processes.get(target) if type(target) is Pid else self._names.get(target)  # type: ignore[arg-type]
        sender = thread_state.process
        if process is None or process.coalesced or self.tap is not None or (sender is not None and sender.exited):
            self._send(target, CAST, message)
        else:
            process.put((CAST, message, None))

    def new_process(
        self, module: GenServer[Any], args: dict[str, Any], pid: Pid, name: str | None, parent: Process | None
    ) -> Process:
        """Create a threaded process without starting it."""
        if module.isolated:
            from flurm.otp.isolation.proxy import IsolatedServer  # Most programs never need it.

            module = IsolatedServer(module)
        return ThreadProcess(self, module, args, pid, name, parent)

    def start(self, spec: Supervisor | Child | str, name: str | None = None) -> Pid:
        """Start a root supervisor, wait for its whole tree, and link the program's service threads to it.

        Raises StartError if a child fails to start.
        """
        pid = super().start(spec, name)
        if (root := self.find(pid)) is not None:
            link_service_threads(root)
        return pid

    def tree(self) -> list[dict[str, Any]]:
        """Return the running supervision trees. The first root also has the restart counts of the service threads."""
        roots = super().tree()
        if roots:
            roots[0]["thread_restarts"] = count_service_restarts()
        return roots

    def beside(self, function: Callable[[], Any], purpose: str = DEFAULT_PURPOSE) -> None:
        """Run `function` on a background thread. `purpose` labels it in the supervision tree."""
        background_thread(purpose, function).start()

    def background_threads(self) -> ThreadCounts:
        """Return the number of background threads by owner and purpose.

        This includes threads that are still running a callback of a killed process.
        """
        counts = count_threads_by_owner()
        for thread in threading.enumerate():
            process = thread.process if isinstance(thread, ProcessThread) else None
            if process is not None and process.system is self and process.exited:
                counts[process.label][KILLED_THREAD_PURPOSE] += 1
        return counts
