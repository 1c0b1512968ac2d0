"""sattach: join the input and output of a step that runs. Leaving does not end it."""

from __future__ import annotations

import contextlib
import errno
import os
import signal
import time
from collections.abc import Callable

from flurm.client import federation
from flurm.client.connection import Controller
from flurm.client.errors import Refused, with_exit_variables
from flurm.client.options import flag, parse, takes
from flurm.client.sbatch.request import Options
from flurm.client.steps import ends, terminal
from flurm.client.steps.asking import number
from flurm.client.steps.inbox import Inbox
from flurm.client.steps.names import selected, step_id
from flurm.client.steps.nodes import Nodes
from flurm.client.steps.streams import Broken, End, Streams, Unwritable, feed
from flurm.client.steps.voice import Voice
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from protocol.errno import Errno
from protocol.hostlist import expand

__all__ = ["OPTIONS", "run"]

OPTIONS = (
    takes("error_filter"),
    takes("input_filter"),
    flag("label", "l"),
    flag("layout"),
    takes("output_filter"),
    flag("pty"),
    flag("usage", "u"),
    flag("quiet", "Q"),
    flag("verbose", "v"),
)
ENDS_S = 10.0
"""How often it is asked whether the step is still there."""
_OF_MISHAPS = range(errno.EPERM + 1, Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR + 1)
"""The system's own error numbers, and that of a node which is not reached: its tasks may well run. Who is not let in
is told of no tasks, as by Slurm's sattach."""


@with_exit_variables()
def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """The exit status of the step's tasks."""
    given, operands = parse("sattach", OPTIONS, argv)
    options = dict(given)
    voice = Voice("sattach", "quiet" in options, "verbose" in options)
    voice.tell_options(options)
    named = _named(operands, voice)
    try:
        job_id, there = federation.runs(named, controller())
        step = step_id(job_id, named.step_id.step_id, named.step_id.step_het_comp)
        layout = there.fetch(wire.StepLayout, MessageType.REQUEST_STEP_LAYOUT, step)
    except Refused as error:
        raise voice.failure(f"Could not get job step info: {error}") from error
    if "layout" in options:
        print(f"Job step layout:\n\t{layout.task_cnt} tasks, {layout.node_cnt} nodes ({layout.node_list})\n")
        for place, (name, tasks) in enumerate(zip(expand(layout.node_list), layout.tids, strict=True)):
            print(f"\tNode {place} ({name}), {len(tasks)} task(s): {''.join(f'{task} ' for task in tasks)}")
        return 0
    if sum(0 in tasks for tasks in layout.tids) > 1:
        raise voice.failure(f"this step is heterogeneous: specify one component, such as {operands[0]}+0")
    with terminal.raw("pty" in options):
        return _Attached(step, layout, options, there, voice).follow()


def _named(operands: list[str], voice: Voice) -> wire.SelectedStep:
    """The step, also of a task or a part: `12_3.0`, `12+1.0`."""
    with contextlib.suppress(ValueError):
        (named,) = map(selected, operands)
        if named.step_id.step_id != NO_VAL:
            return named
    raise voice.failure("expected one step id in the form JOB.STEP")


class _Attached:
    """Joins the tasks that still run."""

    def __init__(
        self, step: wire.StepId, layout: wire.StepLayout, options: Options, controller: Controller, voice: Voice
    ) -> None:
        self._step, self._controller, self._voice, self._inbox = step, controller, voice, Inbox(controller)
        source, out, err = (
            _end(handle, name, options, voice) for handle, name in enumerate(("input", "output", "error"))
        )
        key = os.urandom(32).hex()
        self._streams = Streams(controller.config, self._inbox, key, layout.tids, out, err, labels="label" in options)
        carrier = wire.LaunchCredential(credential=wire.CredentialBody(step_id=step), signature=key.encode() + b"\0")
        asked = wire.ReattachTasks(None, step, key, [self._inbox.port], [self._streams.port], carrier)
        answers = Nodes(controller, expand(layout.node_list)).ask_all(MessageType.REQUEST_REATTACH_TASKS, asked)
        self._names = list(answers)
        self._nodes: set[int] = set()
        self._running: set[int] = set()
        for place, (name, answer) in enumerate(answers.items()):
            if isinstance(answer, wire.ReattachTasksResponse):
                self._nodes.add(place)
                self._running.update(answer.gtids)
            elif isinstance(answer, Refused) and answer.number in _OF_MISHAPS:
                voice.complain(f"Node {name}: {answer}")
            else:
                voice.tell(f"Node {name}: no tasks running")
        feed([(source, self._streams, self._nodes)])

    def follow(self) -> int:
        """Until all have ended."""
        statuses, was_gone = [], False
        while self._running or self._nodes - self._streams.drained:
            if not self._running:
                self._streams.expect_end()
            match self._inbox.next(time.monotonic() + ENDS_S):
                case wire.TaskExit(return_code=status, task_id_list=tasks):
                    statuses.append(status)
                    self._running.difference_update(tasks)
                    how = (
                        f"killed by signal {status & 0x7F}" if status & 0x7F else f"exited with exit code {status >> 8}"
                    )
                    self._voice.complain("\n".join(f"task {task} {how}" for task in tasks if status))
                case Broken() as broken:
                    self._voice.complain(broken.in_words(self._names))
                case signal.SIGPIPE:
                    raise BrokenPipeError
                case Unwritable(reason):
                    raise self._voice.failure(f"cannot write task output: {reason}")
                case None if self._running and was_gone:
                    raise self._voice.failure("the step has ended, but some of its nodes did not report an exit status")
                case None if self._running:  # what nodes tell may come later here than at the controller
                    was_gone = self._is_gone()
        return ends.exit_status(ends.worst(statuses))

    def _is_gone(self) -> bool:
        try:
            self._controller.ask(MessageType.REQUEST_STEP_LAYOUT, self._step)
        except Refused as error:
            return not error.passes
        return False


def _end(handle: int, name: str, options: Options, voice: Voice) -> End:
    task = 0 if "pty" in options else number(options, f"{name}_filter", voice)
    return End(handle) if task is None else End(handle, task)
