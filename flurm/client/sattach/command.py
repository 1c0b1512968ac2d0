"""sattach: attach to the input and output of a running step. Detaching does not end the step."""

import contextlib
import errno
import os
import signal
import time
from collections.abc import Callable

from flurm.client import federation
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError, exit_status_overrides
from flurm.client.options import flag, parse, with_arg
from flurm.client.sbatch.request import Options
from flurm.client.steps import terminal, wait_statuses
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.inbox import Inbox
from flurm.client.steps.job_options import int_option
from flurm.client.steps.node_client import NodeClient
from flurm.client.steps.step_ids import make_step_id, parse_selected_step
from flurm.client.steps.streams import ConnectionLost, Endpoint, OutputWriteFailed, StdioServer, start_stdin_forwarding
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from protocol.errno import Errno
from protocol.hostlist import expand

OPTIONS = (
    with_arg("error_filter"),
    with_arg("input_filter"),
    flag("label", "l"),
    flag("layout"),
    with_arg("output_filter"),
    flag("pty"),
    flag("usage", "u"),
    flag("quiet", "Q"),
    flag("verbose", "v"),
)
STEP_CHECK_INTERVAL_S = 10.0
"""How often to check that the step still exists."""
_NODE_ERRORS = range(errno.EPERM + 1, Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR + 1)
"""System and connection errors, after which the node's tasks may still be running.

As in Slurm, a permission error is instead reported as "no tasks running".
"""


@exit_status_overrides
def run(argv: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run sattach and return the exit status of the step's tasks."""
    parsed, operands = parse("sattach", OPTIONS, argv)
    options = dict(parsed)
    log = CommandLog("sattach", "quiet" in options, "verbose" in options)
    log.dump_options(options)
    target = _parse_step_operand(operands, log)
    try:
        job_id, client = federation.locate_job(target, controller())
        step = make_step_id(job_id, target.step_id.step_id, target.step_id.step_het_comp)
        layout = client.fetch(wire.StepLayout, MessageType.REQUEST_STEP_LAYOUT, step)
    except RpcError as error:
        raise log.make_error(f"Could not get job step info: {error}") from error
    if "layout" in options:
        print(f"Job step layout:\n\t{layout.task_cnt} tasks, {layout.node_cnt} nodes ({layout.node_list})\n")
        for node_index, (name, tasks) in enumerate(zip(expand(layout.node_list), layout.tids, strict=True)):
            print(f"\tNode {node_index} ({name}), {len(tasks)} task(s): {''.join(f'{task} ' for task in tasks)}")
        return 0
    if sum(0 in tasks for tasks in layout.tids) > 1:
        raise log.make_error(f"this step is heterogeneous: specify one component, such as {operands[0]}+0")
    with terminal.raw_mode("pty" in options):
        return _Attachment(step, layout, options, client, log).wait()


def _parse_step_operand(operands: list[str], log: CommandLog) -> wire.SelectedStep:
    """Parse the single step ID operand, such as `12.0`, `12_3.0` or `12+1.0`."""
    with contextlib.suppress(ValueError):
        (target,) = map(parse_selected_step, operands)
        if target.step_id.step_id != NO_VAL:
            return target
    raise log.make_error("expected one step id in the form JOB.STEP")


class _Attachment:
    """A connection to the tasks of a step that are still running."""

    def __init__(
        self,
        step: wire.StepId,
        layout: wire.StepLayout,
        options: Options,
        controller: ControllerClient,
        log: CommandLog,
    ) -> None:
        """Attach to the step's tasks on all its nodes, and start forwarding their input and output.

        Nodes that fail or have no running tasks are logged and skipped.
        """
        self._step, self._controller, self._log, self._inbox = step, controller, log, Inbox(controller)
        source, out, err = (
            _stream_endpoint(fd, name, options, log) for fd, name in enumerate(("input", "output", "error"))
        )
        key = os.urandom(32).hex()
        self._streams = StdioServer(
            controller.config, self._inbox, key, layout.tids, out, err, labels="label" in options
        )
        credential = wire.LaunchCredential(credential=wire.CredentialBody(step_id=step), signature=key.encode() + b"\0")
        request = wire.ReattachTasks(None, step, key, [self._inbox.port], [self._streams.port], credential)
        responses = NodeClient(controller, expand(layout.node_list)).request_all(
            MessageType.REQUEST_REATTACH_TASKS, request
        )
        self._names = list(responses)
        self._nodes: set[int] = set()
        self._running: set[int] = set()
        for node_index, (name, response) in enumerate(responses.items()):
            if isinstance(response, wire.ReattachTasksResponse):
                self._nodes.add(node_index)
                self._running.update(response.gtids)
            elif isinstance(response, RpcError) and response.number in _NODE_ERRORS:
                log.error(f"Node {name}: {response}")
            else:
                log.info(f"Node {name}: no tasks running")
        start_stdin_forwarding([(source, self._streams, self._nodes)])

    def wait(self) -> int:
        """Wait until all tasks have exited and their output is drained, and return the exit status."""
        statuses, was_gone = [], False
        while self._running or self._nodes - self._streams.drained:
            if not self._running:
                self._streams.enable_keepalive()
            match self._inbox.next_event(time.monotonic() + STEP_CHECK_INTERVAL_S):
                case wire.TaskExit(return_code=status, task_id_list=tasks):
                    statuses.append(status)
                    self._running.difference_update(tasks)
                    outcome = (
                        f"killed by signal {status & 0x7F}" if status & 0x7F else f"exited with exit code {status >> 8}"
                    )
                    self._log.error("\n".join(f"task {task} {outcome}" for task in tasks if status))
                case ConnectionLost() as broken:
                    self._log.error(broken.format_message(self._names))
                case signal.SIGPIPE:
                    raise BrokenPipeError
                case OutputWriteFailed(reason):
                    raise self._log.make_error(f"cannot write task output: {reason}")
                case None if self._running and was_gone:
                    raise self._log.make_error(
                        "the step has ended, but some of its nodes did not report an exit status"
                    )
                case None if self._running:  # Exit reports may reach the controller before they arrive here.
                    was_gone = self._is_step_gone()
        return wait_statuses.exit_status(wait_statuses.worst_status(statuses))

    def _is_step_gone(self) -> bool:
        """Ask the controller whether the step no longer exists. An outage counts as still existing."""
        try:
            self._controller.request(MessageType.REQUEST_STEP_LAYOUT, self._step)
        except RpcError as error:
            return not error.is_transient
        return False


def _stream_endpoint(fd: int, name: str, options: Options, log: CommandLog) -> Endpoint:
    """Return the endpoint for a standard stream, limited to one task by its filter option or --pty."""
    task = 0 if "pty" in options else int_option(options, f"{name}_filter", log)
    return Endpoint(fd) if task is None else Endpoint(fd, task)
