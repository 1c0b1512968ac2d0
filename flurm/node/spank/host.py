"""The plugins' host: a child of a step's manager that has them in remote context, and forks the step's tasks.

So tasks inherit what plugins have done and remember, and the manager, which has to answer whatever they do, stays
without them. It ends with its step. The two talk in JSON, an object a message:

    to the manager   {"calls": "init", "plugin": "x.so"}     before each
                     {"ready": true}                          after user_init, and after task_post_fork of all tasks
                     {"fails": "init", "slurm_rc": 1011}      in place of that, or of a task; nothing is to run
                     {"pid": 4711}                            a task is forked; with the socket on which it tells
                     {"ended": 4711, "wait_status": 0, "used": [...]}    before its task_exit
                     {"idle": true}                           after the last of those
                     {"over": true}                           after exit
    to the host      {"task": {its own plan}, "open": [0, 1]}     with those of its streams, and its socket for PMI;
                                                                  without "argv", which the host has from its fork
                     {"forked": true}                         that were all
                     {"exit": true}

What plugins say to the user goes through a pipe, which the manager passes on.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import signal
import socket
from collections.abc import Iterator
from typing import Any

from flurm.node import identity, private_dirs, task
from flurm.node.cgroups import StepGroup
from flurm.node.error_numbers import ESLURMD_EXECVE_FAILED, ESLURMD_FORK_FAILED, SLURM_PLUGIN_NAME_INVALID
from flurm.node.meter import Meter
from flurm.node.spank.library import Context
from flurm.node.spank.stack import Stack, Voice
from flurm.node.task_files import complain, enter_directory
from flurm.portable import kernel
from flurm.portable.sockets import receive_message, send_message
from protocol.spank import OPTION_PREFIX, without_options

__all__ = ["Host"]

_UMASK = 0o022


class Host:
    """`tasks` are the plans of the step's; `manager` is the socket, and `speech` the pipe."""

    def __init__(
        self, plan: dict[str, Any], tasks: list[dict[str, Any]], cgroup: StepGroup | None, manager: socket.socket,
        speech: int,
    ) -> None:  # fmt: skip
        self._plan, self._cgroup, self._manager, self._speech = plan, cgroup, manager, speech
        self._tasks = tasks
        self._speaker = task.speaker_of(plan)
        log = fcntl.fcntl(2, fcntl.F_DUPFD_CLOEXEC, 3)
        identity.let_go(2, log, manager.fileno(), speech)
        self._stack = Stack(Context.REMOTE, Voice(), Voice(log, plan["spank"]["level"], f"spank: {plan['name']}: "))
        self._stack.calling = lambda plugin, hook: self._tell({"calls": hook, "plugin": plugin})
        self._scene = scene = self._stack.scene
        scene.environment = plan["environment"]
        scene.tasks = [{"local_id": local, "global_id": own.get("id", 0)} for local, own in enumerate(tasks)]
        scene.items = plan["spank"]["items"] | {name: plan[name] for name in ("uid", "gid", "gids", "job_id")}
        scene.items |= {"tasks_here": len(tasks), "argv": tasks[0].get("argv") or plan["argv"], "environment": True}

    def run(self) -> None:
        """Its whole life."""
        signal.set_wakeup_fd(-1)
        identity.reset_signals()
        signal.signal(signal.SIGPIPE, lambda signum, frame: None)
        identity.set_oom_score(0)
        kernel.end_with_parent()
        os.environ.pop("PYTHONPATH", None)
        os.chdir("/")
        os.umask(_UMASK)
        if self._initialise():
            if self._user_init() and self._fork_tasks() and self._post_fork():
                self._await_tasks()
                self._hear()
            self._scene.task = {}
            if "tasks" in self._plan:
                self._stack.listen("user", Voice())  # Slurm's srun hears nothing any more
            if not self._stack.call("exit"):
                self._stack.complain("spank_fini failed")
        self._tell({"over": True})

    def _initialise(self) -> bool:
        """Nothing of that is for the user's eyes."""
        plan, stack, environment = self._plan, self._stack, self._scene.environment
        private_dirs.enter_as_planned(plan)
        if not (stack.load(plan["spank"]["plugins"], plan["programs"]["slurm_conf"]) and stack.call("init")):
            return self._fail("init", 0 if stack.blames_the_job() else SLURM_PLUGIN_NAME_INVALID)
        inherited = {name: value for name, value in environment.items() if name.startswith(OPTION_PREFIX)}
        stack.give_all(inherited | plan["spank"]["options"])
        plan["environment"] = self._scene.environment = without_options(environment)
        if not stack.call("init_post_opt"):
            # This hook judges the user's options. For a batch job, the number that srun expects would drain the node.
            return self._fail("init_post_opt", SLURM_PLUGIN_NAME_INVALID if "srun" in plan else ESLURMD_EXECVE_FAILED)
        os.dup2(self._speech, 2)
        os.close(self._speech)
        stack.listen("user", Voice(2, name=f"{self._speaker}: "))
        return True

    def _user_init(self) -> bool:
        if self._stack.has("user_init"):
            with self._as_user():
                enter_directory(self._plan["work_dir"])
                goes_on = self._stack.call("user_init")
            if not goes_on:
                self._stack.complain("spank_user failed.")
                return self._fail("user_init", ESLURMD_EXECVE_FAILED)
        self._tell({"ready": True})
        return True

    @contextlib.contextmanager
    def _as_user(self) -> Iterator[None]:
        """With the user's rights for a while; he cannot signal this process."""
        if os.getuid():
            yield
            return
        groups, gid = os.getgroups(), os.getegid()
        identity.take_groups(self._plan["gids"], self._plan["uid"])
        os.setegid(self._plan["gid"])
        os.seteuid(self._plan["uid"])
        try:
            yield
        finally:
            os.seteuid(0)
            os.setegid(gid)
            identity.take_groups(groups, self._plan["uid"])
            kernel.end_with_parent()

    def _fork_tasks(self) -> bool:
        pids: list[int] = []
        while True:
            order, handles = self._hear()
            if "task" not in order:
                for facts, pid in zip(self._scene.tasks, pids, strict=False):
                    facts["pid"] = pid
                return "forked" in order
            own, open_ones = self._tasks[len(pids)] | order["task"], dict(zip(order["open"], handles, strict=False))
            if "pmi" in own:
                own["pmi"] = handles[-1]
                own["environment"]["PMI_FD"] = str(handles[-1])
            streams = (open_ones.get(0, -1), open_ones.get(1, -1), open_ones.get(2, -1))
            inside = _InTask(self._stack, self._plan, self._scene.tasks[len(pids)], self._manager)
            try:
                pid, channel = task.spawn(self._plan, own, self._cgroup, streams, inside)
            except OSError:
                return self._fail("fork", ESLURMD_FORK_FAILED)
            with channel:
                self._tell({"pid": pid}, channel.fileno())
            pids.append(pid)

    def _post_fork(self) -> bool:
        for facts in self._scene.tasks:
            self._scene.task = facts
            if not self._stack.call("task_post_fork"):
                self._stack.complain(f"spank task {facts['local_id']} post-fork failed")
                return self._fail("task_post_fork", ESLURMD_EXECVE_FAILED)
        self._tell({"ready": True})
        return True

    def _await_tasks(self) -> None:
        living, meter = {facts["pid"]: facts for facts in self._scene.tasks}, Meter()
        while living:
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
            if (ended := meter.reap()) and ended[0] in living:
                pid, status, used = ended
                self._tell({"ended": pid, "wait_status": status, "used": used})
                self._scene.task = living.pop(pid) | {"wait_status": status}
                if not self._stack.call("task_exit"):
                    self._stack.complain(f"Unable to spank task {self._scene.task['local_id']} at exit")
        self._tell({"idle": True})

    def _fail(self, hook: str, slurm_rc: int) -> bool:
        self._tell({"fails": hook, "slurm_rc": slurm_rc})
        return False

    def _tell(self, message: dict[str, Any], *handles: int) -> None:
        send_message(self._manager, json.dumps(message).encode(), handles)

    def _hear(self) -> tuple[dict[str, Any], list[int]]:
        data, handles = receive_message(self._manager, task.MESSAGE_BYTES, 4)
        return json.loads(data or "{}"), handles


class _InTask:
    """What plugins do in a task; see `task.Plugins`."""

    def __init__(self, stack: Stack, plan: dict[str, Any], facts: dict[str, int], manager: socket.socket) -> None:
        self._stack, self._plan, self._facts, self._manager = stack, plan, facts, manager
        self._root_had = os.getgid(), os.getgroups()

    def let_go(self) -> None:
        self._manager.close()
        self._stack.calling = lambda plugin, hook: None
        self._stack.scene.task = self._facts | {"pid": os.getpid()}

    def privileged(self, environment: dict[str, str]) -> None:
        is_called = self._stack.has("task_init_privileged")
        if os.getresuid()[2] == 0:
            os.setresuid(0, 0, 0)
            os.setgid(self._root_had[0])
            identity.take_groups(self._root_had[1], self._plan["uid"])
            os.umask(_UMASK)
        was_there = os.path.isdir(self._plan["work_dir"]) if is_called else False  # noqa: PTH112
        self._call("task_init_privileged", environment, "spank_task_init_privileged failed")
        identity.become_user(self._plan)
        if is_called:  # it may see other folders now
            speaker = task.speaker_of(self._plan)
            if (complaint := enter_directory(self._plan["work_dir"])) and was_there:
                complain(2, complaint, speaker)

    def unprivileged(self, environment: dict[str, str]) -> list[str]:
        self._call("task_init", environment, "Failed to invoke spank plugin stack")
        return self._stack.scene.before_argv

    def _call(self, hook: str, environment: dict[str, str], failure: str) -> None:
        self._stack.scene.environment = environment
        if not self._stack.call(hook):
            self._stack.complain(failure)
            os._exit(1)
