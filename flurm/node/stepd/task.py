"""Setup of a task between fork and exec.

The stepd runs as root and must stay responsive, so it never opens the user's files or runs the user's programs. It
forks each task, which enters the job and becomes the user (`process_setup`), unpacks any code snapshot
(`job_directory`), opens its files (`task_files`), loads the login environment if requested (`login_env`) and executes
its program. The task reports its progress as JSON messages on a close-on-exec socket:

    {"labeller": 4712}    the process that labels its output files (`labels`)
    {"opened": true}      its files are open; carries the stderr descriptor for the stepd's messages
    {"log": "..."}        a line for flurmd's log
    {"full_disk": {...}}  a disk has no room for the job's directory
    {"ends_step": true}   it will fail, and the step's other nodes must not wait for it
    {"begins": true}      setup is complete, and TaskProlog or the program runs next
    {"stage": "io", "error": "...", "wait_status": 4021, "slurm_rc": 0}    the program will not run

If the native `starter` is built, it performs these steps for plain batch scripts without a Python fork. The stepd's
other children are in `helper_processes`.
"""

import contextlib
import errno
import json
import os
import re
import socket
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, Protocol

from flurm.node import containers, job_directory, scratch, snapshot_paths
from flurm.node.bcast import resolve_bcast_path
from flurm.node.cgroups import Cgroup
from flurm.node.error_numbers import ESLURMD_SETUP_ENVIRONMENT_ERROR
from flurm.node.images import entry
from flurm.node.login_env import LOGIN_STAGE, LOGIN_TIMEOUT_S, LoginEnvironmentError, login_environment
from flurm.node.mem_bind import bind_memory
from flurm.node.process_setup import (
    become_user,
    close_fds_except,
    enter_job,
    fork_with_signals_blocked,
    limit_address_space,
    unmet_limit_warnings,
)
from flurm.node.stepd import missing_directory, task_prolog
from flurm.node.stepd.labels import start_labeller
from flurm.node.stepd.task_files import SetupError, make_tmpdir, open_files, write_task_error
from flurm.node.stepd.terminal import set_controlling_terminal
from flurm.node.tunnels import terminals
from flurm.node.venvs import activation
from flurm.portable.kernel import bind_cpus
from flurm.portable.output_file import describe_file
from flurm.portable.sockets import message_pair, receive_message, send_message
from flurm.slurm.launch.multi_prog import multi_prog_command
from protocol.container_images import READY_NOTICE, START_FAILED, START_FAILED_TEXT
from protocol.job_directory import UNPACK_FAILED
from protocol.venvs import BUILD_FAILED

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import SrunPlan, StepPlan, TaskPlan

MESSAGE_BYTES = 65536
StdioFds = tuple[int, int, int]
"""A task's stdin, stdout and stderr descriptors; -1 for a file that the task opens itself."""
NO_STREAMS = (-1, -1, -1)
_MAX_ERROR_LENGTH = 4096


class TaskHooks(Protocol):
    """The SPANK hooks that run inside a task (see `spank.host`).

    They modify the environment in place, and exit the task if they fail.
    """

    def close_inherited_fds(self) -> None:
        """Close the descriptors that do not belong to the task, except those opened by plugins."""

    def run_privileged(self, environment: dict[str, str]) -> None:
        """Run the SPANK task_init_privileged hooks as root, then drop privileges permanently."""

    def run_unprivileged(self, environment: dict[str, str]) -> list[str]:
        """Run the SPANK task_init hooks as the user; return the arguments to prepend to the command."""


def task_plans(plan: StepPlan, script: Path) -> list[TaskPlan]:
    """Return the per-task settings, such as I/O paths, for each of a step's tasks on this node.

    A batch step has one task, its script. A path of None means that the task is given an open descriptor.
    """
    if "tasks" in plan:
        return plan["tasks"]
    task_plan: TaskPlan = {"argv": plan.get("tunnel_server") or [str(script), *plan.get("arguments", ())]}
    for stream in ("stdin", "stdout", "stderr"):
        if stream in plan:
            task_plan[stream] = plan[stream]
    return [task_plan]


def spawn(
    plan: StepPlan,
    task_plan: TaskPlan,
    cgroup: Cgroup | None,
    streams: StdioFds = NO_STREAMS,
    plugins: TaskHooks | None = None,
) -> tuple[int, socket.socket]:
    """Fork a task in a new process group and return (pid, setup socket).

    The descriptors in `streams` and the task's PMI socket are closed in the parent.
    """
    stepd_end, task_end = message_pair()
    with task_end:
        try:
            pid = fork_with_signals_blocked()
        except OSError:
            stepd_end.close()
            _close((*streams, task_plan.get("pmi", -1)))
            raise
        if pid == 0:
            stepd_end.close()
            _TaskSetup(plan, task_plan, task_end, plugins).run(cgroup, streams)
        _close((*streams, task_plan.get("pmi", -1)))
    return pid, stepd_end


class _TaskSetup:
    """The setup of a forked task up to exec. It never returns to the stepd's code."""

    def __init__(self, plan: StepPlan, task_plan: TaskPlan, channel: socket.socket, plugins: TaskHooks | None) -> None:
        """Store what a forked task needs before exec.

        `channel` is the socket for progress reports to the stepd, and `plugins` runs any SPANK hooks.
        """
        self.plan, self.task_plan, self.channel, self.plugins = plan, task_plan, channel, plugins
        self.stage, self.program = "setup", ""
        """The current stage and the program to execute, for error messages."""

    def run(self, cgroup: Cgroup | None, streams: StdioFds) -> NoReturn:
        """Set up the task and execute its program, or report the failure and exit."""
        status = 1
        try:
            self._detach_from_stepd(streams)
            self._enter_job(cgroup)
            environment = self._open_files(streams)
            environment = self._prepare_environment(environment)
            self._execute(*self._run_prologs(environment))
        except SetupError as error:
            _report_failure(
                self.channel, error.stage, str(error), wait_status=error.wait_status, slurm_rc=error.slurm_rc
            )
        except OSError as error:
            status = (error.errno or 1) & 0xFF
            message = _format_setup_error(self.stage, self.program, error)
            write_task_error(2, message, message_prefix(self.plan))
            _report_failure(self.channel, self.stage, message)
        except BaseException as error:
            write_task_error(2, f"the task could not be started: {error!r}", message_prefix(self.plan))
            _report_failure(self.channel, self.stage, repr(error))
        finally:
            os._exit(status)

    def _detach_from_stepd(self, streams: StdioFds) -> None:
        """Create a new process group and close the descriptors that do not belong to the task."""
        task_plan = self.task_plan
        if task_plan.get("has_terminal"):
            set_controlling_terminal(streams[0])
        else:
            os.setpgid(0, 0)
        if self.plugins:
            self.plugins.close_inherited_fds()
        else:
            close_fds_except(self.channel.fileno(), *{*streams, task_plan.get("pmi", -1)} - {-1})
        if "pmi" in task_plan:
            os.set_inheritable(task_plan["pmi"], True)

    def _enter_job(self, cgroup: Cgroup | None) -> None:
        """Apply the job's confinement and the task's CPU binding, then become the user."""
        enter_job(self.plan, cgroup)
        if "tunnel_server" in self.plan:
            terminals.mount_if_needed()
        bind_cpus(self.task_plan.get("cpu_ids", []))
        self.stage = "identity"
        become_user(self.plan, permanently=self.plugins is None)

    def _open_files(self, streams: StdioFds) -> dict[str, str]:
        """Open the task's standard streams, synchronise with the stepd, and return the task's environment."""
        self.stage = "io"
        plan, task_plan, prefix = self.plan, self.task_plan, message_prefix(self.plan)
        is_script = "tasks" not in plan
        if is_script:
            _wait_for_release(self.channel)
        environment: dict[str, str] = plan["environment"] | task_plan.get("environment", {})
        unpack_error, unpack_notice, full_disk = job_directory.unpack_code(plan)
        if unpack_error:
            _send_to_stepd(self.channel, {"log": unpack_error})  # The output may be on the same full disk.
        if full_disk and plan["run"].get("waits_for_room"):
            _send_to_stepd(self.channel, {"full_disk": full_disk})
            if is_script:  # The job goes back to the queue, so this run leaves no output.
                raise SetupError("disk", unpack_error, wait_status=UNPACK_FAILED << 8)
        fallback = missing_directory.find_fallback(plan, task_plan)
        if fallback and fallback.is_fatal:
            _send_to_stepd(self.channel, {"ends_step": True})
        opened = fallback or self
        open_files(opened.plan, opened.task_plan, streams, prefix)
        if is_script:
            files = {"stdout": describe_file(1), "stderr": describe_file(2)}
            paths = {"stdout": opened.task_plan["stdout"], "stderr": opened.task_plan["stderr"]} if fallback else {}
            _send_to_stepd(self.channel, {"output_files": files, "moved_to": paths})
        if "srun" in plan and task_plan.get("labelled"):
            stderr = os.dup(2)  # The real file, for epilogs and the stepd after the labeller exits.
            labeller = start_labeller(
                task_plan["label"], task_plan["labelled"], whole_lines=not plan["srun"]["is_unbuffered"]
            )
            _send_to_stepd(self.channel, {"labeller": labeller})
        else:
            stderr = 2
        _send_to_stepd(self.channel, {"opened": True}, stderr)
        if not is_script:
            _wait_for_release(self.channel)
        if unpack_error:
            _exit_with_error(plan, unpack_error, UNPACK_FAILED)
        if unpack_notice:
            os.write(2, os.fsencode(f"flurm: {unpack_notice}\n"))
        if fallback and fallback.is_fatal:
            _exit_with_error(plan, fallback.message, UNPACK_FAILED)
        if fallback and fallback.message:
            write_task_error(2, fallback.message, prefix)
        if fallback:
            environment["PWD"] = fallback.plan["work_dir"]
        return environment

    def _prepare_environment(self, environment: dict[str, str]) -> dict[str, str]:
        """Run privileged SPANK hooks, apply srun's options, and return the environment with login variables."""
        if self.plugins:
            self.stage = "spank"
            self.plugins.run_privileged(environment)
        if notice := self.task_plan.get("notice"):
            os.write(2, f"{notice.format(pid=os.getpid())}\n".encode())
        for text in unmet_limit_warnings(self.plan):
            write_task_error(2, text, message_prefix(self.plan))
        if "srun" in self.plan:
            environment |= _set_up_mem_bind_and_x11(self.plan, self.task_plan)
        self.stage = LOGIN_STAGE
        return _load_login_environment(self.plan, self.channel) | environment if self.plan["login"] else environment

    def _run_prologs(self, environment: dict[str, str]) -> tuple[list[str], dict[str, str]]:
        """Report the start, run SPANK hooks and task prologs, and return (argv prefix, environment).

        The stepd does not wait for the hooks or prologs.
        """
        self.stage = "exec"
        _send_to_stepd(self.channel, {"begins": True})
        environment["SLURM_TASK_PID"] = str(os.getpid())
        plan, argv_prefix = self.plan, []
        if self.plugins:
            self.channel.close()
            argv_prefix = self.plugins.run_unprivileged(environment)
        user_prolog = plan["task_prolog"] if "srun" in plan else ""
        prologs = {"TaskProlog": plan.get("programs", {}).get("task_prolog"), "--task-prolog": user_prolog}
        for name, path in prologs.items():
            if path:
                self.channel.close()
                environment = _apply_task_prolog(name, path, plan, environment)
        if "TMPDIR" in environment:  # Done last: plugins and prologs may change it or create its parent.
            environment["TMPDIR"] = make_tmpdir(environment["TMPDIR"], message_prefix(plan))
        return argv_prefix, environment

    def _execute(self, argv_prefix: list[str], environment: dict[str, str]) -> None:
        """Replace this process with the task's program, in its container if it has one.

        `argv_prefix` holds the arguments that SPANK plugins put before the command. Raises OSError if exec fails.
        """
        plan = self.plan
        command, *arguments = _task_argv(plan, self.task_plan)
        argv = [*argv_prefix, resolve_bcast_path(command, plan["job_id"], plan["step"], plan["node"]), *arguments]
        environment = snapshot_paths.redirect(plan, environment)
        if plan.get("container"):
            argv, environment = _wrap_in_container(plan, self.task_plan, argv, environment)
        elif "image" in plan:
            environment = _enter_image(plan, environment)
        else:
            environment = _activate_venv(plan, environment)
        self.program = find_program(argv[0], environment)
        limit_address_space(plan)
        # The user's program, as in Slurm.
        os.execve(self.program, [self.program, *argv[1:]], environment)  # noqa: S606


def _wait_for_release(channel: socket.socket) -> None:
    """Block until the stepd releases the task, or exit if the stepd is gone.

    A batch script waits until it is recorded in the spool, and an srun task waits for the other tasks.
    """
    if not receive_message(channel, 16)[0]:
        os._exit(1)


def _set_up_mem_bind_and_x11(plan: SrunPlan, task_plan: TaskPlan) -> dict[str, str]:
    """Apply --mem-bind and set up X11 access if requested. Return the variables to add."""
    try:
        if request := plan.get("mem_bind"):
            notice = bind_memory(request, plan["node"], task_plan["id"], int(task_plan["environment"]["SLURM_LOCALID"]))
            if request["is_verbose"]:
                os.write(2, f"{notice}\n".encode())
        display = plan.get("display")
        return scratch.write_xauthority(plan, display, task_plan["id"]) if display else {}
    except ValueError as error:
        _exit_with_error(plan, str(error))


def _wrap_in_container(
    plan: StepPlan, task_plan: TaskPlan, argv: list[str], environment: dict[str, str]
) -> tuple[list[str], dict[str, str]]:
    """Return the argv and environment that run the task in its container, or exit with an error."""
    try:
        scratch.create(plan)
        return containers.prepare_container_command(plan, task_plan.get("id", 0), argv, environment)
    except (OSError, ValueError, re.error) as error:
        _exit_with_error(plan, f"container {plan['container']['bundle']}: {error}")


def _enter_image(plan: StepPlan, environment: dict[str, str]) -> dict[str, str]:
    """Move the task into its step's container and return its environment there, or exit with an error."""
    section = plan["image"]
    if (reason := section.get("fault")) is None:
        try:
            if "tunnel_server" not in plan:
                return entry.enter(Path(section["step_directory"]), environment)
            entry.await_container(Path(section["step_directory"]), environment)  # Only its sessions enter.
            os.write(2, f"{READY_NOTICE}\n".encode())
            return environment | {entry.STEP_VARIABLE: section["step_directory"]}
        except (entry.ContainerError, OSError) as error:
            reason = str(error)
    if reason:  # Otherwise another task has reported it.
        write_task_error(2, f"{START_FAILED_TEXT} on {plan['node']}: {reason}", message_prefix(plan))
    os._exit(START_FAILED)


def _activate_venv(plan: StepPlan, environment: dict[str, str]) -> dict[str, str]:
    """Return the task's variables in the job's Python environment, if it has one, or exit with an error."""
    try:
        return activation.activate(plan, environment)
    except activation.VenvError as error:
        _exit_with_error(plan, str(error), BUILD_FAILED)


def _exit_with_error(plan: StepPlan, text: str, status: int = 1) -> NoReturn:
    """Write an error message to the task's stderr and exit."""
    write_task_error(2, text, message_prefix(plan))
    os._exit(status)


def _close(streams: tuple[int, ...]) -> None:
    """Close each distinct file descriptor in `streams`, skipping -1."""
    for fd in {*streams} - {-1}:
        os.close(fd)


def _task_argv(plan: StepPlan, task_plan: TaskPlan) -> list[str]:
    """Return the task's command line, resolving --multi-prog."""
    if "argv" not in plan:
        return task_plan["argv"]
    if plan.get("is_multi_prog"):
        _, text, *common_args = plan["argv"]
        return [*(multi_prog_command(text, task_plan["id"]) or [""]), *common_args]
    return plan["argv"]


def find_program(name: str, environment: dict[str, str]) -> str:
    """Search PATH for a program name without a slash. Return the name unchanged if it is not found.

    A non-executable match is the last choice, so that the error message names it.
    """
    denied = ""
    if "/" not in name and environment.get("PATH"):
        for directory in environment["PATH"].split(":"):
            path = f"{directory or '.'}/{name}"
            if os.path.isfile(path):  # noqa: PTH113  # Task startup avoids pathlib.
                if os.access(path, os.X_OK):
                    return path
                denied = denied or path
    return denied if denied and not os.access(name, os.X_OK) else name


def message_prefix(plan: StepPlan) -> str:
    """Return the slurmstepd name that prefixes a stepd's messages in the job's output."""
    return f"slurmstepd-{plan['node']}" if "tasks" in plan else "slurmstepd"


def _load_login_environment(plan: StepPlan, channel: socket.socket) -> dict[str, str]:
    """Return the user's login environment, or an empty one if it is unavailable, as slurmd does.

    Raises SetupError instead if the site requeues such jobs.
    """
    programs = plan.get("programs", {})
    try:
        return login_environment(plan, programs.get("login_s", LOGIN_TIMEOUT_S))
    except LoginEnvironmentError as error:
        message = f"cannot load the login environment of {plan['user']}: {error}"
        if programs.get("login_required"):
            raise SetupError(LOGIN_STAGE, message, slurm_rc=ESLURMD_SETUP_ENVIRONMENT_ERROR) from error
        _send_to_stepd(channel, {"log": f"{message}; using the submitted environment instead"})
        return {}


def _send_to_stepd(channel: socket.socket, message: dict[str, Any], *fds: int) -> None:
    """Send the stepd a JSON progress message, with any descriptors, from a task that is setting up."""
    send_message(channel, json.dumps(message).encode(), fds)


def _report_failure(channel: socket.socket, stage: str, error: str, **codes: int | None) -> None:
    """Tell the stepd that a task's setup failed in `stage`, ignoring errors in sending.

    `codes` may set the `wait_status` and `slurm_rc` to report.
    """
    with contextlib.suppress(OSError):
        _send_to_stepd(channel, {"stage": stage, "error": error[:_MAX_ERROR_LENGTH], **codes})


def _apply_task_prolog(name: str, path: str, plan: StepPlan, environment: dict[str, str]) -> dict[str, str]:
    """Run a task prolog and return the updated environment. If it fails, exit with its status."""
    prefix = f"slurmstepd-{plan['node']}"
    try:
        status, output = task_prolog.run_task_prolog(path, environment, plan["programs"]["slurm_conf"])
    except OSError as error:
        write_task_error(2, f"{name} {path} cannot be executed: {error.strerror}", prefix)
        os._exit(1)
    result = task_prolog.parse_task_prolog_output(output, environment)
    if result.lines:
        os.write(1, "".join(f"{line}\n" for line in result.lines).encode(errors="surrogateescape"))
    if status:
        write_task_error(2, f"{name} failed status={status}", prefix)
        os._exit(status)
    return result.environment


def _format_setup_error(stage: str, program: str, error: OSError) -> str:
    """Return the user's message for an OSError in a task's setup `stage` or in executing `program`.

    If a script's interpreter is missing, the message names it.
    """
    if stage != "exec":
        return f"{stage}: {error.strerror}"
    if error.errno == errno.ENOENT:
        with contextlib.suppress(OSError), open(program, "rb") as stream:
            first_line = stream.readline(4096).decode(errors="replace")
            shebang = first_line[2:].replace("\r", "^M").split() if first_line.startswith("#!") else []
            if shebang:
                return f"execve(): bad interpreter({shebang[0]}): {error.strerror}"
    return f"execve(): {program}: {error.strerror}"
