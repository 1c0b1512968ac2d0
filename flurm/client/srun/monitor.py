"""Monitoring of a launched step: reporting task exits, forwarding signals and terminating tasks.

A step is complete when all tasks of all components have exited and their output is written. After an abort, srun waits
at most KillWait plus two seconds for unresponsive nodes.
"""

import contextlib
import signal
import time
from collections.abc import Sequence
from typing import NamedTuple

import protocol.messages.interactive as wire
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.jobs import format_id_ranges
from flurm.client.steps import wait_statuses
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.inbox import Inbox
from flurm.client.steps.step_ids import format_step_id
from flurm.client.steps.streams import ConnectionLost, OutputWriteFailed, StdioServer
from flurm.client.steps.terminal import WindowSizeServer
from flurm.util.terminal_text import inflect
from protocol.constants import MessageType, Signal
from protocol.errno import Errno, errno_text
from protocol.hostlist import expand

FORWARDED_SIGNALS = (signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM)
DOUBLE_INTERRUPT_S = 1.0


class TerminationPolicy(NamedTuple):
    """The rules for terminating a step early, from srun's options and the site configuration."""

    kills_on_bad_exit: bool
    wait_s: int
    """How long to wait for the other tasks after the first one exits. Zero means no limit."""
    no_kill: bool
    on_interrupt: str
    """The effect of the first Ctrl-C: "tell" prints task status, "pass" forwards it and "quit" aborts."""


class LaunchFailed(NamedTuple):
    """An event for srun's main loop: a node rejected the task launch or could not be reached."""

    step: wire.StepId
    node: str
    error: RpcError


class ComponentTasks:
    """The state of one step component's tasks, identified by their IDs within the component."""

    def __init__(self, step: wire.StepId, layout: wire.StepLayout, streams: StdioServer) -> None:
        """Start tracking a step component's tasks, awaiting a launch result and output from each node."""
        self.step, self.name = step, f"StepId={format_step_id(step)}"
        self.tasks_by_node = dict(zip(expand(layout.node_list), layout.tids, strict=True))
        self.node_by_task = {task: node for node, tasks in self.tasks_by_node.items() for task in tasks}
        self.exit_statuses: dict[int, int] = {}
        self.awaiting_output = set(range(len(self.tasks_by_node)))
        """Indexes of the nodes whose output is expected."""
        self.awaiting_launch = set(self.tasks_by_node)
        """Nodes that have not yet reported their launch result."""
        self.streams = streams

    @property
    def is_running(self) -> bool:
        """Whether any task is still running."""
        return len(self.exit_statuses) < len(self.node_by_task)

    @property
    def is_complete(self) -> bool:
        """Whether all tasks have exited and all their output has arrived."""
        return not self.is_running and self.awaiting_output <= self.streams.drained

    def matches_step(self, completed: wire.StepId) -> bool:
        """Return whether a completion message from the controller refers to this component.

        slurmctld 22.05 sends job ID 0 and puts the job ID in the step ID field.
        """
        return completed == self.step or (completed.job_id, completed.step_id) == (0, self.step.job_id)

    def node_index(self, node: str) -> int:
        """Return the node's index within the component."""
        return list(self.tasks_by_node).index(node)

    def abandon_node(self, node: str) -> None:
        """Stop waiting for a node and record its remaining tasks as killed."""
        self.awaiting_output.discard(self.node_index(node))
        self.awaiting_launch.discard(node)
        self.exit_statuses = dict.fromkeys(self.tasks_by_node[node], int(signal.SIGKILL)) | self.exit_statuses


class StepMonitor:
    """The event loop of a running step. Aborting one component aborts all of them."""

    def __init__(
        self,
        components: Sequence[ComponentTasks],
        controller: ControllerClient,
        log: CommandLog,
        policy: TerminationPolicy,
    ) -> None:
        """Prepare srun to monitor a step's components, with `policy` deciding when to end them early."""
        self.window: WindowSizeServer | None = None
        self.was_interrupted = False
        """Whether Ctrl-C killed running tasks."""
        self._components, self._controller, self._log, self._policy = components, controller, log, policy
        self._failure_status = 0
        """The wait status if the step failed as a whole, or 0."""
        self._is_terminating = False
        self._kill_at_s: float | None = None
        self._abort_deadline_s: float | None = None
        self._last_interrupt_s = -DOUBLE_INTERRUPT_S

    def wait(self, inbox: Inbox) -> int:
        """Process events until the step is complete, and return its wait status."""
        while not all(component.is_complete for component in self._components):
            for component in self._components:
                if not component.is_running:
                    component.streams.enable_keepalive()
            event = inbox.next_event(self._abort_deadline_s or self._kill_at_s if self._is_running() else None)
            if isinstance(event, signal.Signals):
                self._on_signal(event)
            elif event is not None:
                self._handle_event(event)
            elif self._abort_deadline_s is None:
                self._on_wait_expired()
            else:
                self._log.error("Timed out waiting for job step to complete")
                return self._failure_status or int(signal.SIGKILL)
        return self._failure_status or wait_statuses.worst_status(
            status for component in self._components for status in component.exit_statuses.values()
        )

    def _is_running(self) -> bool:
        """Return whether any task of any step component has yet to exit."""
        return any(component.is_running for component in self._components)

    def _handle_event(self, event: object) -> None:
        """Handle a node failure, user message or output error; pass other events to each component."""
        match event:
            case wire.SrunNodeFail(nodelist=nodes):
                self._on_nodes_failed(expand(nodes))
            case wire.SrunUserMessage(msg=text):
                self._log.info(text)
            case OutputWriteFailed(reason):
                self._log.error(f"cannot write task output: {reason}")
                self._failure_status = 1 << 8
                self._kill()
            case _:
                for component in self._components:
                    self._handle_component_event(component, event)

    def _handle_component_event(self, component: ComponentTasks, event: object) -> None:
        """Handle a task exit, launch result, lost I/O connection or step completion of `component`.

        Events for other components are ignored.
        """
        match event:
            case wire.TaskExit(step_id=component.step):
                self._on_tasks_exited(
                    component, sorted({*event.task_id_list} - component.exit_statuses.keys()), event.return_code
                )
            case wire.LaunchTasksResponse(step_id=component.step, node_name=str(node)) if event.return_code:
                for task in component.tasks_by_node[node]:
                    self._log.error(f"task {task} launch failed: {errno_text(event.return_code)}")
                self._on_launch_failed(component, node, event.return_code)
            case wire.LaunchTasksResponse(step_id=component.step, node_name=str(node)):
                self._on_launched(component, node)
            case LaunchFailed(component.step, node, error):
                self._log.error(error.message)
                self._log.error(f"Task launch for {component.name} failed on node {node}: {error}")
                if error.number == Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET:
                    self._log.error(f"node {node} cannot decode the launch request; its flurmd may need an upgrade")
                self._on_launch_failed(component, node, error.number)
            case ConnectionLost(component.streams, index):
                self._log.error(event.format_message(list(component.tasks_by_node)))
                if not self._policy.no_kill and not component.exit_statuses.keys() >= {
                    *list(component.tasks_by_node.values())[index]
                }:
                    self._kill()
            case wire.StepId() if component.matches_step(event):
                if self._abort_deadline_s is None:  # Otherwise this only confirms srun's own kill request.
                    self._send_signal(signal.SIGKILL, exclude=component)
                self._start_abort_timer()

    def _on_tasks_exited(self, component: ComponentTasks, tasks: list[int], status: int) -> None:
        """Record and report that `tasks` ended with wait status `status`.

        Applies --kill-on-bad-exit, and starts the --wait timer on the first exit.
        """
        if not tasks:
            return
        component.exit_statuses |= dict.fromkeys(tasks, status)
        if status:
            self._log.error(
                f"{component.node_by_task[tasks[0]]}: {_format_task_list(tasks)}: "
                f"{wait_statuses.describe_status(status)}"
            )
        else:
            self._log.verbose(f"{component.node_by_task[tasks[0]]}: {_format_task_list(tasks)}: Completed")
        if status and self._policy.kills_on_bad_exit and not self._is_terminating:
            self._is_terminating = True
            self._log_terminating()
            self._send_signal(Signal.TERM_KILL)
        if self._policy.wait_s and self._kill_at_s is None:
            self._kill_at_s = time.monotonic() + self._policy.wait_s

    def _on_launched(self, component: ComponentTasks, node: str) -> None:
        """Record a node's launch, and repeat a kill that may have reached nodes before their tasks existed."""
        component.awaiting_launch.discard(node)
        self._log.verbose(f"Node {node}, {len(component.tasks_by_node[node])} tasks started")
        if self._abort_deadline_s is not None and not any(other.awaiting_launch for other in self._components):
            self._kill()

    def _on_launch_failed(self, component: ComponentTasks, node: str, error_code: int) -> None:
        """Report completion on behalf of a node that may not know about the step, then kill the step."""
        component.abandon_node(node)
        index, self._failure_status = component.node_index(node), (error_code & 0xFF or 1) << 8
        with contextlib.suppress(RpcError):
            self._controller.request(
                MessageType.REQUEST_STEP_COMPLETE, wire.StepComplete(component.step, index, index, self._failure_status)
            )
        self._kill()

    def _on_nodes_failed(self, nodes: list[str]) -> None:
        """Stop waiting for the step's failed nodes, if any, and kill the step unless --no-kill is set."""
        affected = [
            (component, node) for component in self._components for node in nodes if node in component.tasks_by_node
        ]
        for component, node in affected:
            if component.node_index(node) in component.awaiting_output:
                self._log.error(f"Node failure on {node}")
                component.abandon_node(node)
        if affected and not self._policy.no_kill:
            self._kill()

    def _on_signal(self, signum: signal.Signals) -> None:
        """Handle a signal to srun: resize the terminal, forward it, print task states or kill the step.

        The effect of a first Ctrl-C depends on srun's options. A second one within a second kills the step.
        """
        is_first_interrupt = signum is signal.SIGINT and time.monotonic() - self._last_interrupt_s > DOUBLE_INTERRUPT_S
        if signum is signal.SIGWINCH:
            if self.window is not None:
                self.window.send_size()
        elif signum in FORWARDED_SIGNALS or (is_first_interrupt and self._policy.on_interrupt == "pass"):
            self._send_signal(signum)
        elif is_first_interrupt and self._policy.on_interrupt == "tell":
            self._log.info("interrupt (one more within 1 sec to abort)")
            self._log_task_states()
        else:
            self._log.info(None if signum is signal.SIGPIPE else "forcing job termination")
            self.was_interrupted |= signum is signal.SIGINT and self._is_running()
            # Stop waiting for output, whose reader may be stalled.
            if self._abort_deadline_s is not None or not self._is_running():
                for component in self._components:
                    component.awaiting_output.clear()
            self._kill()
        if is_first_interrupt:
            self._last_interrupt_s = time.monotonic()

    def _on_wait_expired(self) -> None:
        """Kill the remaining tasks after the --wait period has elapsed."""
        self._log.info(f"First task exited {self._policy.wait_s}s ago")
        self._log_task_states()
        self._log_terminating()
        self._kill()

    def _log_terminating(self) -> None:
        """Print `Terminating StepId=...` for each step component."""
        self._log.info("\n".join(f"Terminating {component.name}" for component in self._components))

    def _log_task_states(self) -> None:
        """Print which of the step's tasks are running, have exited abnormally or have exited."""
        for component in self._components:
            failed = {task for task, status in component.exit_statuses.items() if status}
            running, succeeded = (
                component.node_by_task.keys() - component.exit_statuses.keys(),
                component.exit_statuses.keys() - failed,
            )
            for state, tasks in (("running", running), ("exited abnormally", failed), ("exited", succeeded)):
                self._log.info(f"{component.name} {_format_task_list(sorted(tasks))}: {state}" if tasks else None)

    def _kill(self) -> None:
        """If any task is still running, send SIGKILL to the step and limit how long srun waits for it."""
        if self._is_running():
            self._send_signal(signal.SIGKILL)
            self._start_abort_timer()

    def _start_abort_timer(self) -> None:
        """Give the aborted step's running tasks KillWait plus two seconds before srun stops waiting.

        Does nothing if that deadline is already set.
        """
        if self._abort_deadline_s is None and self._is_running():
            timeout_s = self._controller.config.kill_wait + 2
            self._is_terminating, self._abort_deadline_s = True, time.monotonic() + timeout_s
            self._log.info(f"Job step aborted: Waiting up to {timeout_s} seconds for job step to finish.")

    def _send_signal(self, signum: int, exclude: ComponentTasks | None = None) -> None:
        """Ask the controller to signal every step component except `exclude`."""
        for component in (other for other in self._components if other is not exclude):
            try:
                self._controller.request(
                    MessageType.REQUEST_CANCEL_JOB_STEP, wire.KillStep(component.step, signal=int(signum))
                )
            except RpcError as error:  # A non-transient error means that the step has ended.
                self._log.error(f"{component.name} cannot be signalled: {error}" if error.is_transient else None)


def _format_task_list(tasks: list[int]) -> str:
    """Format task IDs as `task 3` or `tasks 0-2,5`."""
    return f"{inflect('task', len(tasks))} {format_id_ranges(tasks)}"
