"""From a plan to a running program. What is the user's is touched here only by children that have become the user.

The step manager is root's and answers for the step, so it never opens the user's files, runs the user's programs or
waits for either. It forks each task, which enters the job (`identity`), opens its files (`task_files`), fetches the
login environment where one is wanted (`login`) and executes its program. Meanwhile the task tells its manager, on a
socket that this execution closes, one JSON object a message:

    {"labeller": 4712}    this process labels what it writes to files (`labels`)
    {"opened": true}      its files are open; with the error output, for `say`
    {"log": "..."}        for the daemon's log
    {"begins": true}      all is ready for the program, or for the site's TaskProlog before it
    {"stage": "io", "error": "...", "wait_status": 4021, "slurm_rc": 0}    the program will not run

A plain batch script goes the same way without a fork of Python, where the `starter` is built. The manager's
other children are in `beside_tasks`. Standard library only.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import re
import socket
from pathlib import Path
from typing import Any, NoReturn, Protocol

from flurm.node import containers, scratch, task_programs
from flurm.node.bcast import file_in
from flurm.node.cgroups import StepGroup
from flurm.node.error_numbers import ESLURMD_SETUP_ENVIRONMENT_ERROR
from flurm.node.identity import become_user, enter_job, fork, let_go, limit_address_space, unmet_limits
from flurm.node.labels import label_files
from flurm.node.login import LOGIN_PATIENCE_S, LOGIN_STAGE, NoLoginError, login_environment
from flurm.node.mem_bind import bind_memory
from flurm.node.multi_prog import command_of
from flurm.node.output_file import describe
from flurm.node.task_files import SetupError, complain, make_tmpdir, open_files
from flurm.node.terminal import take_as_own
from flurm.portable.kernel import bind_cpus
from flurm.portable.sockets import message_pair, receive_message, send_message

MESSAGE_BYTES = 65536
Streams = tuple[int, int, int]
"""Open files for a task to read and write: input, output, error output; -1: it opens its own."""
NO_STREAMS = (-1, -1, -1)
_MOST_TEXT = 4096


class Plugins(Protocol):
    """A site's SPANK plugins in a task (see `spank.host`). They change the environment that they are given, and end
    the task where they fail."""

    def let_go(self) -> None:
        """Closes what is not the task's; what plugins have open stays."""

    def privileged(self, environment: dict[str, str]) -> None:
        """They are root once more, and then the task is the user's for good."""

    def unprivileged(self, environment: dict[str, str]) -> list[str]:
        """The words that are to stand before the task's command."""


def tasks_of(plan: dict[str, Any], script: Path) -> list[dict[str, Any]]:
    """What each task of a step on this node has of its own, such as where its input and output are. A batch step has
    one task, its script. A file that is None is one of the `Streams` that the task is given."""
    if "tasks" in plan:
        return plan["tasks"]
    files: dict[str, Any] = {name: plan[name] for name in ("stdin", "stdout", "stderr") if name in plan}
    return [{"argv": [str(script), *plan.get("arguments", ())], **files}]


def spawn(
    plan: dict[str, Any], own: dict[str, Any], cgroup: StepGroup | None, streams: Streams = NO_STREAMS,
    plugins: Plugins | None = None,
) -> tuple[int, socket.socket]:  # fmt: skip
    """Starts a task in a child of its own process group: its process number, and the socket on which it tells. What is
    open in `streams`, and its `pmi` (see `pmi`), is the task's alone from then on."""
    ours, theirs = message_pair()
    with theirs:
        try:
            pid = fork()
        except OSError:
            ours.close()
            _close((*streams, own.get("pmi", -1)))
            raise
        if pid == 0:
            ours.close()
            _Task(plan, own, theirs, plugins).run(cgroup, streams)
        _close((*streams, own.get("pmi", -1)))
    return pid, ours


class _Task:
    """The child between its fork and its program. It never returns to its manager's code."""

    def __init__(
        self, plan: dict[str, Any], own: dict[str, Any], manager: socket.socket, plugins: Plugins | None
    ) -> None:
        self.plan, self.own, self.manager, self.plugins = plan, own, manager, plugins
        self.stage, self.program = "setup", ""
        """How far it has come, and what it tries to execute: for the case that it gets no further."""

    def run(self, cgroup: StepGroup | None, streams: Streams) -> NoReturn:
        """Becomes its program, or tells why not."""
        status = 1
        try:
            self._leave_manager(streams)
            self._enter_job(cgroup)
            environment = self._open_files(streams)
            environment = self._settle_in(environment)
            self._execute(*self._begin(environment))
        except SetupError as error:
            _fail(self.manager, error.stage, str(error), wait_status=error.wait_status, slurm_rc=error.slurm_rc)
        except OSError as error:
            status = (error.errno or 1) & 0xFF
            message = _describe(self.stage, self.program, error)
            complain(2, message, speaker_of(self.plan))
            _fail(self.manager, self.stage, message)
        except BaseException as error:
            _fail(self.manager, self.stage, repr(error))
        finally:
            os._exit(status)

    def _leave_manager(self, streams: Streams) -> None:
        """Takes a process group of its own, and closes what is not the task's."""
        own = self.own
        if own.get("has_terminal"):
            take_as_own(streams[0])
        else:
            os.setpgid(0, 0)
        if self.plugins:
            self.plugins.let_go()
        else:
            let_go(self.manager.fileno(), *{*streams, own.get("pmi", -1)} - {-1})
        if "pmi" in own:
            os.set_inheritable(own["pmi"], True)

    def _enter_job(self, cgroup: StepGroup | None) -> None:
        enter_job(self.plan, cgroup)
        bind_cpus(self.own.get("cpu_ids", []))
        self.stage = "identity"
        become_user(self.plan, for_good=self.plugins is None)

    def _open_files(self, streams: Streams) -> dict[str, str]:
        """Returns its environment."""
        self.stage = "io"
        plan, own, speaker = self.plan, self.own, speaker_of(self.plan)
        is_script = "tasks" not in plan
        if is_script:
            _await_go(self.manager)
        environment: dict[str, str] = plan["environment"] | own.get("environment", {})
        open_files(plan, own, streams, speaker)
        if is_script:
            _tell(self.manager, {"output_files": {"stdout": describe(1), "stderr": describe(2)}})
        if own.get("labelled"):
            stderr = os.dup(2)  # the file itself: epilogs and the manager write there when the labeller has ended
            labeller = label_files(own["label"], own["labelled"], whole_lines=not plan["srun"]["is_unbuffered"])
            _tell(self.manager, {"labeller": labeller})
        else:
            stderr = 2
        _tell(self.manager, {"opened": True}, stderr)
        if not is_script:
            _await_go(self.manager)
        return environment

    def _settle_in(self, environment: dict[str, str]) -> dict[str, str]:
        """The environment with what plugins, srun's wishes and the user's login add to it."""
        if self.plugins:
            self.stage = "spank"
            self.plugins.privileged(environment)
        if notice := self.own.get("notice"):
            os.write(2, f"{notice.format(pid=os.getpid())}\n".encode())
        for text in unmet_limits(self.plan):
            complain(2, text, speaker_of(self.plan))
        environment |= _grant_wishes(self.plan, self.own)
        self.stage = LOGIN_STAGE
        return _login(self.plan, self.manager) | environment if self.plan["login"] else environment

    def _begin(self, environment: dict[str, str]) -> tuple[list[str], dict[str, str]]:
        """Tells that the job has begun, and has plugins and prologs run: the words that plugins put before the command,
        and the environment that is left. The manager waits for neither."""
        self.stage = "exec"
        _tell(self.manager, {"begins": True})
        environment["SLURM_TASK_PID"] = str(os.getpid())
        plan, before = self.plan, []
        if self.plugins:
            self.manager.close()
            before = self.plugins.unprivileged(environment)
        prologs = {"TaskProlog": plan.get("programs", {}).get("task_prolog"), "--task-prolog": plan.get("task_prolog")}
        for name, path in prologs.items():
            if path:
                self.manager.close()
                environment = _prepared(name, path, plan, environment)
        if "TMPDIR" in environment:  # only now: plugins and prologs may name another, or make the folder it lies in
            environment["TMPDIR"] = make_tmpdir(environment["TMPDIR"], speaker_of(plan))
        return before, environment

    def _execute(self, before: list[str], environment: dict[str, str]) -> None:
        plan = self.plan
        command, *arguments = _command(plan, self.own)
        argv = [*before, file_in(command, plan["job_id"], plan["step"], plan["node"]), *arguments]
        if plan.get("container"):
            argv, environment = _in_container(plan, self.own, argv, environment)
        self.program = find_program(argv[0], environment)
        limit_address_space(plan)
        os.execve(self.program, [self.program, *argv[1:]], environment)  # noqa: S606 the user's, as in Slurm


def _await_go(manager: socket.socket) -> None:
    """A script waits until the spool knows of it, a task of srun for the others; neither outlives its manager here."""
    if not receive_message(manager, 16)[0]:
        os._exit(1)


def _grant_wishes(plan: dict[str, Any], own: dict[str, Any]) -> dict[str, str]:
    """Binds the task's memory and lets it into its display, where srun wants that; the variables that tell of it."""
    try:
        if wish := plan.get("mem_bind"):
            notice = bind_memory(wish, plan["node"], own["id"], int(own["environment"]["SLURM_LOCALID"]))
            if wish["is_verbose"]:
                os.write(2, f"{notice}\n".encode())
        return scratch.variables_for_display(plan, own["id"]) if plan.get("display") else {}
    except ValueError as error:
        _refuse(plan, str(error))


def _in_container(
    plan: dict[str, Any], own: dict[str, Any], argv: list[str], environment: dict[str, str]
) -> tuple[list[str], dict[str, str]]:
    try:
        scratch.make(plan)
        return containers.enclosed(plan, own.get("id", 0), argv, environment)
    except (OSError, ValueError, re.error) as error:
        _refuse(plan, f"container {plan['container']['bundle']}: {error}")


def _refuse(plan: dict[str, Any], text: str) -> NoReturn:
    """Ends a task that cannot have what it wants to run with."""
    complain(2, text, speaker_of(plan))
    os._exit(1)


def _close(streams: tuple[int, ...]) -> None:
    for handle in {*streams} - {-1}:
        os.close(handle)


def _command(plan: dict[str, Any], own: dict[str, Any]) -> list[str]:
    """What a task runs."""
    if plan.get("is_multi_prog"):
        _, text, *for_all = plan["argv"]
        return [*(command_of(text, own["id"]) or [""]), *for_all]
    return own.get("argv") or plan["argv"]


def find_program(name: str, environment: dict[str, str]) -> str:
    """Where a program lies that is named without a folder; its name where it is nowhere on the PATH. A file that
    may not be executed is the last choice, for the error to name it."""
    denied = ""
    if "/" not in name and environment.get("PATH"):
        for folder in environment["PATH"].split(":"):
            path = f"{folder or '.'}/{name}"
            if os.path.isfile(path):  # noqa: PTH113 (a task starts without pathlib)
                if os.access(path, os.X_OK):
                    return path
                denied = denied or path
    return denied if denied and not os.access(name, os.X_OK) else name


def speaker_of(plan: dict[str, Any]) -> str:
    """Under which name a step's manager and its tasks speak in the job's output."""
    return f"slurmstepd-{plan['node']}" if "tasks" in plan else "slurmstepd"


def _login(plan: dict[str, Any], manager: socket.socket) -> dict[str, str]:
    """The user's login environment. Where it cannot be had the job runs with what was submitted, as with slurmd, unless
    the site wants such jobs back in the queue."""
    programs = plan.get("programs", {})
    try:
        return login_environment(plan, programs.get("login_s", LOGIN_PATIENCE_S))
    except NoLoginError as error:
        message = f"cannot load the login environment of {plan['user']}: {error}"
        if programs.get("login_required"):
            raise SetupError(LOGIN_STAGE, message, slurm_rc=ESLURMD_SETUP_ENVIRONMENT_ERROR) from error
        _tell(manager, {"log": f"{message}; using the submitted environment instead"})
        return {}


def _tell(manager: socket.socket, message: dict[str, Any], *handles: int) -> None:
    send_message(manager, json.dumps(message).encode(), handles)


def _fail(manager: socket.socket, stage: str, error: str, **numbers: int | None) -> None:
    with contextlib.suppress(OSError):
        _tell(manager, {"stage": stage, "error": error[:_MOST_TEXT], **numbers})


def _prepared(name: str, path: str, plan: dict[str, Any], environment: dict[str, str]) -> dict[str, str]:
    """Runs the site's TaskProlog, or srun's, and returns the environment that it leaves; where it fails the task ends
    as it did."""
    speaker = f"slurmstepd-{plan['node']}"
    try:
        status, printed = task_programs.run_task_prolog(path, environment, plan["programs"]["slurm_conf"])
    except OSError as error:
        complain(2, f"{name} {path} cannot be executed: {error.strerror}", speaker)
        os._exit(1)
    orders = task_programs.orders_of(printed, environment)
    if orders.lines:
        os.write(1, "".join(f"{line}\n" for line in orders.lines).encode(errors="surrogateescape"))
    if status:
        complain(2, f"{name} failed status={status}", speaker)
        os._exit(status)
    return orders.environment


def _describe(stage: str, program: str, error: OSError) -> str:
    if stage != "exec":
        return f"{stage}: {error.strerror}"
    if error.errno == errno.ENOENT:
        with contextlib.suppress(OSError), open(program, "rb") as stream:
            first = stream.readline(4096).decode(errors="replace")
            words = first[2:].replace("\r", "^M").split() if first.startswith("#!") else []
            if words:
                return f"execve(): bad interpreter({words[0]}): {error.strerror}"
    return f"execve(): {program}: {error.strerror}"
