"""The plugin host: a child of the stepd that loads SPANK plugins, opens a PAM session and forks the tasks.

Tasks thus inherit the state of plugins and PAM modules, while the stepd stays responsive whatever those do. A step has
a host only if it needs either. The host exits with its step. The two exchange JSON messages:

    to the stepd   {"calls": "init", "plugin": "x.so"}     before each hook
                   {"pam": "open"}                         before "open" and "close" of the session; "" after each
                   {"pam_error": "..."}                    the PAM stack has refused that call
                   {"ready": true}                         after user_init, and after task_post_fork of all tasks
                   {"fails": "init", "slurm_rc": 1011}     instead of "ready" or "pid"; the step must not run
                   {"pid": 4711}                           a task was forked; carries its setup socket
                   {"ended": 4711, "wait_status": 0, "used": [...]}    before the task's task_exit hook
                   {"idle": true}                          after the last task_exit hook
                   {"over": true}                          after the exit hook
    to the host    {"task": {task plan}, "open": [0, 1]}   carries those streams and the PMI socket;
                                                           omits "argv", which the host has inherited
                   {"forked": true}                        all tasks have been requested
                   {"exit": true}

Plugin messages for the user go through a pipe, which the stepd forwards.
"""

import contextlib
import fcntl
import json
import os
import signal
import socket
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from flurm.node import private_dirs, process_setup
from flurm.node.cgroups import Cgroup
from flurm.node.error_numbers import ESLURMD_EXECVE_FAILED, ESLURMD_FORK_FAILED, SLURM_PLUGIN_NAME_INVALID
from flurm.node.pam import PamError, PamSession
from flurm.node.stepd import task
from flurm.node.stepd.jobacct_gather import UsageMeter
from flurm.node.stepd.task_files import enter_directory, write_task_error
from flurm.portable import kernel
from flurm.portable.sockets import receive_message, send_message
from flurm.slurm.spank.library import ERROR, SpankContext
from flurm.slurm.spank.stack import LogTarget, PluginStack
from protocol.spank import OPTION_PREFIX, strip_spank_options

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan, TaskPlan
    from flurm.slurm.launch.sections import SpankSection


_UMASK = 0o022
_NO_PLUGINS: SpankSection = {"plugins": [], "level": ERROR, "items": {}, "options": {}}


class PluginHost:
    """The process that runs a step's SPANK hooks, holds its PAM session and forks its tasks.

    `tasks` are the task plans, `channel` is the socket to the stepd, and `output_fd` is the pipe for messages to the
    user.
    """

    def __init__(
        self,
        plan: StepPlan,
        tasks: list[TaskPlan],
        cgroup: Cgroup | None,
        channel: socket.socket,
        output_fd: int,
    ) -> None:
        """Prepare a forked child of the stepd to run a step's SPANK plugins, without loading them yet.

        `channel` is the socket to the stepd, and `output_fd` is the pipe for messages to the user. Other inherited
        descriptors, except stderr, are closed.
        """
        self._plan, self._cgroup, self._channel, self._output_fd = plan, cgroup, channel, output_fd
        self._tasks, self._spank = tasks, plan.get("spank", _NO_PLUGINS)
        self._prefix = task.message_prefix(plan)
        log = fcntl.fcntl(2, fcntl.F_DUPFD_CLOEXEC, 3)
        process_setup.close_fds_except(2, log, channel.fileno(), output_fd)
        self._stack = PluginStack(
            SpankContext.REMOTE, LogTarget(), LogTarget(log, self._spank["level"], f"spank: {plan['name']}: ")
        )
        self._stack.before_call = lambda plugin, hook: self._send({"calls": hook, "plugin": plugin})
        self._state = state = self._stack.state
        state.environment = plan["environment"]
        state.tasks = [
            {"local_id": local_id, "global_id": task_plan.get("id", 0)} for local_id, task_plan in enumerate(tasks)
        ]
        state.items = self._spank["items"] | {name: plan[name] for name in ("uid", "gid", "gids", "job_id")}
        argv = plan["argv"] if "argv" in plan else tasks[0]["argv"]
        state.items |= {"tasks_here": len(tasks), "argv": argv, "environment": True}

    def run(self) -> None:
        """Run the step's SPANK hooks from init to exit, forking and reaping its tasks in between."""
        signal.set_wakeup_fd(-1)
        process_setup.reset_signals()
        signal.signal(signal.SIGPIPE, lambda signum, frame: None)
        process_setup.set_oom_score(0)
        kernel.die_with_parent()
        os.environ.pop("PYTHONPATH", None)
        os.chdir("/")
        os.umask(_UMASK)
        if self._initialise():
            with self._pam_session() as is_admitted:
                if is_admitted and self._user_init() and self._fork_tasks() and self._post_fork():
                    self._await_tasks()
                    self._receive()
            self._state.task = {}
            if "tasks" in self._plan:
                self._stack.set_log_target("user", LogTarget())  # Slurm's srun shows no output of the exit hook.
            if not self._stack.call("exit"):
                self._stack.log_error("spank_fini failed")
        self._send({"over": True})

    def _initialise(self) -> bool:
        """Load the SPANK plugins, run init and init_post_opt, and return whether they succeeded.

        Their output is not shown to the user.
        """
        plan, stack, environment = self._plan, self._stack, self._state.environment
        private_dirs.enter_step_namespace(plan)
        if not (stack.load(self._spank["plugins"], plan["programs"]["slurm_conf"]) and stack.call("init")):
            return self._fail("init", 0 if stack.is_job_failure() else SLURM_PLUGIN_NAME_INVALID)
        inherited = {name: value for name, value in environment.items() if name.startswith(OPTION_PREFIX)}
        stack.apply_options(inherited | self._spank["options"])
        if "spank" in plan:
            plan["environment"] = self._state.environment = strip_spank_options(environment)
        if not stack.call("init_post_opt"):
            # This hook validates the user's options. For a batch job, the error code that srun expects would drain the
            # node.
            return self._fail("init_post_opt", SLURM_PLUGIN_NAME_INVALID if "srun" in plan else ESLURMD_EXECVE_FAILED)
        os.dup2(self._output_fd, 2)
        os.close(self._output_fd)
        stack.set_log_target("user", LogTarget(2, prefix=f"{self._prefix}: "))
        return True

    @contextlib.contextmanager
    def _pam_session(self) -> Iterator[bool]:
        """Hold the step's PAM session if the site wants one, and yield whether the step may run."""
        if not self._plan["programs"].get("use_pam"):
            yield True
            return
        kernel.join_new_keyring()
        self._plan["has_keyring"] = True
        session = None
        with self._pam_call("open"):
            session = PamSession(self._plan["user"])
        yield session is not None or self._fail("pam", 0)
        if session is not None:
            with self._pam_call("close"):
                session.close()

    @contextlib.contextmanager
    def _pam_call(self, name: str) -> Iterator[None]:
        """Let the stepd time a call into the PAM stack, and report a refusal to it."""
        self._send({"pam": name})
        try:
            yield
        except PamError as error:
            self._send({"pam_error": str(error)})
        kernel.die_with_parent()  # The kernel forgets this if a module changes the effective user.
        self._send({"pam": ""})

    def _user_init(self) -> bool:
        """Run the SPANK user_init hook as the job's user and return whether it succeeded."""
        if self._stack.has_hook("user_init"):
            with self._as_user():
                enter_directory(self._plan["work_dir"])
                succeeded = self._stack.call("user_init")
            if not succeeded:
                self._stack.log_error("spank_user failed.")
                return self._fail("user_init", ESLURMD_EXECVE_FAILED)
        self._send({"ready": True})
        return True

    @contextlib.contextmanager
    def _as_user(self) -> Iterator[None]:
        """Temporarily take the user's effective IDs and groups. The user still cannot signal this process."""
        if os.getuid():
            yield
            return
        groups, gid = os.getgroups(), os.getegid()
        process_setup.set_supplementary_groups(self._plan["gids"], self._plan["uid"])
        os.setegid(self._plan["gid"])
        os.seteuid(self._plan["uid"])
        try:
            yield
        finally:
            os.seteuid(0)
            os.setegid(gid)
            process_setup.set_supplementary_groups(groups, self._plan["uid"])
            kernel.die_with_parent()

    def _fork_tasks(self) -> bool:
        """Fork each task that the stepd requests, and return whether all were forked."""
        pids: list[int] = []
        while True:
            command, fds = self._receive()
            if "task" not in command:
                for task_items, pid in zip(self._state.tasks, pids, strict=False):
                    task_items["pid"] = pid
                return "forked" in command
            task_plan: TaskPlan = self._tasks[len(pids)] | command["task"]
            fd_by_stream = dict(zip(command["open"], fds, strict=False))
            if "pmi" in task_plan:
                task_plan["pmi"] = fds[-1]
                task_plan["environment"]["PMI_FD"] = str(fds[-1])
            streams = (fd_by_stream.get(0, -1), fd_by_stream.get(1, -1), fd_by_stream.get(2, -1))
            hooks = _SpankTaskHooks(self._stack, self._plan, self._state.tasks[len(pids)], self._channel)
            try:
                pid, channel = task.spawn(self._plan, task_plan, self._cgroup, streams, hooks)
            except OSError:
                return self._fail("fork", ESLURMD_FORK_FAILED)
            with channel:
                self._send({"pid": pid}, channel.fileno())
            pids.append(pid)

    def _post_fork(self) -> bool:
        """Run the SPANK task_post_fork hook for each task and return whether it succeeded."""
        for task_items in self._state.tasks:
            self._state.task = task_items
            if not self._stack.call("task_post_fork"):
                self._stack.log_error(f"spank task {task_items['local_id']} post-fork failed")
                return self._fail("task_post_fork", ESLURMD_EXECVE_FAILED)
        self._send({"ready": True})
        return True

    def _await_tasks(self) -> None:
        """Reap each task, report its exit to the stepd and run its SPANK task_exit hook."""
        living, meter = {task_items["pid"]: task_items for task_items in self._state.tasks}, UsageMeter()
        while living:
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
            if (ended := meter.reap()) and ended[0] in living:
                pid, status, usage = ended
                self._send({"ended": pid, "wait_status": status, "used": usage})
                self._state.task = living.pop(pid) | {"wait_status": status}
                if not self._stack.call("task_exit"):
                    self._stack.log_error(f"Unable to spank task {self._state.task['local_id']} at exit")
        self._send({"idle": True})

    def _fail(self, hook: str, slurm_rc: int) -> bool:
        """Report a failed SPANK hook or fork to the stepd and return False."""
        self._send({"fails": hook, "slurm_rc": slurm_rc})
        return False

    def _send(self, message: dict[str, Any], *fds: int) -> None:
        """Send the stepd a JSON message, with any file descriptors, from the SPANK plugins' process."""
        send_message(self._channel, json.dumps(message).encode(), fds)

    def _receive(self) -> tuple[dict[str, Any], list[int]]:
        """Wait for the stepd's next JSON command and its descriptors. The command is empty at end of file."""
        data, fds = receive_message(self._channel, task.MESSAGE_BYTES, 4)
        return json.loads(data or "{}"), fds


class _SpankTaskHooks:
    """The implementation of `task.TaskHooks`, which runs SPANK hooks inside a forked task."""

    def __init__(self, stack: PluginStack, plan: StepPlan, task_items: dict[str, int], channel: socket.socket) -> None:
        """Prepare to run SPANK hooks in one task, saving the current groups for the privileged hook.

        `task_items` holds the task's IDs for spank_get_item. `channel` is the parent's socket to the stepd, which the
        task must close.
        """
        self._stack, self._plan, self._task_items, self._channel = stack, plan, task_items, channel
        self._root_groups = os.getgid(), os.getgroups()

    def close_inherited_fds(self) -> None:
        """Close the parent's socket to the stepd, and make this process the SPANK plugins' current task."""
        self._channel.close()
        self._stack.before_call = lambda plugin, hook: None
        self._stack.state.task = self._task_items | {"pid": os.getpid()}

    def run_privileged(self, environment: dict[str, str]) -> None:
        """Run task_init_privileged as root, then become the user permanently."""
        has_hook = self._stack.has_hook("task_init_privileged")
        if os.getresuid()[2] == 0:
            os.setresuid(0, 0, 0)
            os.setgid(self._root_groups[0])
            process_setup.set_supplementary_groups(self._root_groups[1], self._plan["uid"])
            os.umask(_UMASK)
        work_dir_existed = os.path.isdir(self._plan["work_dir"]) if has_hook else False  # noqa: PTH112
        self._call_or_exit("task_init_privileged", environment, "spank_task_init_privileged failed")
        process_setup.become_user(self._plan)
        if has_hook:  # The hook may have changed the mounts.
            prefix = task.message_prefix(self._plan)
            if (warning := enter_directory(self._plan["work_dir"])) and work_dir_existed:
                write_task_error(2, warning, prefix)

    def run_unprivileged(self, environment: dict[str, str]) -> list[str]:
        """Run task_init and return the arguments that plugins prepend to the command."""
        self._call_or_exit("task_init", environment, "Failed to invoke spank plugin stack")
        return self._stack.state.argv_prefix

    def _call_or_exit(self, hook: str, environment: dict[str, str], failure: str) -> None:
        """Call a SPANK hook, which may edit `environment`. If it fails, log `failure` and exit with 1."""
        self._stack.state.environment = environment
        if not self._stack.call(hook):
            self._stack.log_error(failure)
            os._exit(1)
