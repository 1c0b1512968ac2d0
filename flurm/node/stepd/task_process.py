"""The stepd's view of a task: its process, setup messages and exit status."""

import contextlib
import json
import socket
from typing import TYPE_CHECKING, Any

from flurm.node.stepd import task
from flurm.portable.sockets import receive_message, send_message

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import TaskPlan


class TaskProcess:
    """The stepd's handle on the process of one task.

    `plan` describes what the task runs. `channel` carries its setup messages and is closed once setup is over.
    """

    def __init__(self, plan: TaskPlan) -> None:
        """Create the stepd's record of a task that has no process yet. `plan` says what it will run."""
        self.plan = plan
        self.pid = 0
        self.channel: socket.socket | None = None
        self.stderr = -1
        """The task's stderr, to which the stepd writes its own messages; -1 until it is open."""
        self.moved_output: dict[str, str | None] = {}
        """The script's output paths by stream, if they are not those of its plan."""
        self.output_files: dict[str, list[int]] = {}
        """The output files that a batch script has opened, held until the stepd records them."""
        self.labeller_pid = 0
        self.reached_exec = False
        self.starter_declined = False
        """Whether the native starter declined the task, so that Python must set it up."""
        self.termination_requested = False
        """Whether the task was sent SIGTERM or SIGKILL with its step.

        Its status then does not show the cause of a failure.
        """
        self.ends_step = False
        """Whether the task's failure ends the step on all nodes, as with --kill-on-bad-exit."""
        self.full_disk: dict[str, Any] | None = None
        """The disk that had no room for the job's directory, or that the task has filled."""
        self.failure: dict[str, Any] | None = None
        self.wait_status: int | None = None

    @property
    def is_alive(self) -> bool:
        """Whether the process has been started and not yet reaped."""
        return bool(self.pid) and self.wait_status is None

    @property
    def has_started(self) -> bool:
        """Whether setup succeeded as far as the task's program or the TaskProlog that precedes it."""
        return self.reached_exec and self.failure is None

    @property
    def is_opening_files(self) -> bool:
        """Whether the task may still be opening its input and output files."""
        return self.channel is not None and self.stderr < 0 and self.failure is None

    def release(self) -> None:
        """Send the go-ahead to a task that is waiting to continue its setup."""
        if self.channel is not None:
            with contextlib.suppress(OSError):
                send_message(self.channel, b"go")

    def attach(self, pid: int, channel: socket.socket) -> None:
        """Record the task's PID and the socket on which it sends setup messages."""
        channel.setblocking(False)
        self.pid, self.channel = pid, channel

    def read_messages(self) -> list[str]:
        """Process the task's pending setup messages and return the lines it sent for flurmd's log."""
        log_lines = []
        while self.channel is not None:
            try:
                data, fds = receive_message(self.channel, task.MESSAGE_BYTES, 1)
            except BlockingIOError:
                break
            except OSError:
                data, fds = b"", []
            if fds:
                self.stderr = fds[0]
            if data:
                log_lines += self._handle_message(json.loads(data))
            if not data or self.starter_declined:
                self.channel.close()
                self.channel = None
        return log_lines

    def _handle_message(self, message: dict[str, Any]) -> list[str]:
        """Apply one setup message and return any log lines in it."""
        match message:
            case {"labeller": int(pid)}:
                self.labeller_pid = pid
            case {"output_files": dict(files)}:
                self.output_files, self.moved_output = files, message.get("moved_to", {})
            case {"ends_step": True}:
                self.ends_step = True
            case {"full_disk": dict(disk)}:
                self.full_disk = disk
            case {"log": str(text)}:
                return [text]
            case {"begins": True}:
                self.reached_exec = True
            case {"declines": True}:
                self.starter_declined, self.reached_exec = True, False
            case {"stage": str(), "error": str()}:
                self.failure = {name: value for name, value in message.items() if value is not None}
        return []
