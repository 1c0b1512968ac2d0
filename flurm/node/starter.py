"""Starts a plain batch script through a small program in C (`starter.c`), which costs a fraction of a fork of Python.

Like the native core it is optional, and declines: what it is not sure of, and all that goes wrong, is left to `task`,
which stays the one place that says what a task is given and why it could not begin. Plain is a plan that has nothing
but what is listed here, so whatever is added to plans goes the way of `task` by itself. Standard library only.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

from flurm.node import identity, task_files
from flurm.node.cgroups import StepGroup
from flurm.portable import IS_LINUX, files
from flurm.portable.sockets import message_pair

__all__ = ["PROGRAM", "SOURCES", "is_there", "spawn"]

PROGRAM = str(Path(__file__).with_name("_starter"))
SOURCES = "344c651d3d867d72"
"""The digest of the C that this is written for, which `make native` keeps true. A build of other C declines all."""
_MANAGER = 3
_PLAIN = {
    "name", "job_id", "step", "node", "user", "home", "shell", "uid", "gid", "gids", "arguments", "environment",
    "denied", "job_memory_mib", "limits", "umask", "work_dir", "stdin", "stdout", "stderr", "append", "cpu_ids",
    "memory_mib", "cgroup_root", "programs", "socket",
}  # fmt: skip
_PLAIN_PROGRAMS = {
    "task_epilog", "unkillable", "unkillable_s", "login_s", "login_required", "appends", "slurm_conf", "conf_dir",
    "ram_percent", "least_ram_mib", "swap_percent", "private_dirs",
}  # fmt: skip


def is_there() -> bool:
    """Whether it was built, and is not turned off."""
    return IS_LINUX and os.environ.get("FLURM_NATIVE") != "0" and os.access(PROGRAM, os.X_OK)


def spawn(plan: dict[str, Any], own: dict[str, Any], cgroup: StepGroup | None) -> tuple[int, socket.socket] | None:
    """As `task.spawn`; None where that is to do it, as it is once the starter has told {"declines": true}."""
    if not (_is_plain(plan, cgroup) and is_there()):
        return None
    try:
        ours, theirs = message_pair()
    except OSError:
        return None
    with theirs:
        try:
            return _run(_words(plan, own, cgroup), theirs.fileno()), ours
        except (OSError, ValueError):
            ours.close()
            return None


def _is_plain(plan: dict[str, Any], cgroup: StepGroup | None) -> bool:
    is_confined = cgroup is not None or not plan.get("denied")
    is_known = _has_only(plan, _PLAIN) and _has_only(plan.get("programs", {}), _PLAIN_PROGRAMS)
    return is_confined and is_known and "TMPDIR" in plan["environment"]


def _has_only(settings: Mapping[str, Any], known: set[str]) -> bool:
    return not any(settings[name] for name in settings.keys() - known)


def _words(plan: dict[str, Any], own: dict[str, Any], cgroup: StepGroup | None) -> list[object]:
    """A line for each thing that the starter does."""
    variables = [f"{name}={value}" for name, value in plan["environment"].items() if name != "SLURM_TASK_PID"]
    limits = identity.limits_of(plan)
    errors = own["stdout"] if own["stderr"] is None else own["stderr"]
    tmpdir = plan["environment"]["TMPDIR"]
    return [
        SOURCES, *_counted(own["argv"]), *_counted(variables),
        max(files.open_ones()),
        cgroup.path / "cgroup.procs" if cgroup else "",
        *_counted(plan["cpu_ids"]),
        len(limits), *(number for limit in limits for number in limit),
        *_counted(plan["gids"]), plan["gid"], plan["uid"], plan["umask"],
        plan["work_dir"], task_files.writing(plan), own["stdin"], own["stdout"], errors, tmpdir,
        '{"opened": true}', '{"begins": true}',
    ]  # fmt: skip


def _counted(words: Collection[object]) -> tuple[object, ...]:
    return len(words), *words


def _run(words: list[object], manager: int) -> int:
    """It begins as root, so with nothing of the user's environment. Raises OSError, ValueError."""
    text = os.fsencode("\0".join(map(str, words)) + "\0")
    if text.count(0) != len(words):
        raise ValueError("an argument for the helper program that starts batch scripts contains a NUL byte")
    with files.nameless() as given:
        if given.write(text) != len(text):
            raise OSError("the arguments for the helper program that starts batch scripts were only partly written")
        handles = [
            (os.POSIX_SPAWN_DUP2, given.fileno(), 0),
            (os.POSIX_SPAWN_DUP2, manager, _MANAGER),
            (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_RDWR, 0),
            (os.POSIX_SPAWN_DUP2, 1, 2),
        ]
        return os.posix_spawn(
            PROGRAM, ["flurm-starter"], {}, file_actions=handles, setpgroup=0, setsigdef=identity.UNUSUAL, setsigmask=()
        )
