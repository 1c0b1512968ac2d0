"""From a `LaunchSpec` to the plan that a step manager carries out: every decision is taken here, none by the manager.

The plan is a plain dictionary that the spool keeps as JSON; `task` and `stepd` read it without any library.
"""

from __future__ import annotations

import contextlib
import os
import pwd
from typing import Any, TypeVar

import msgspec

from flurm.config.oci import runtime_in
from flurm.node import environment, filenames, scratch
from flurm.node.error_numbers import ESLURMD_UID_NOT_FOUND
from flurm.node.login import LOGIN_PATIENCE_S
from flurm.node.spec import LaunchSpec, OpenMode
from flurm.node.srun_spec import SrunSpec

DEFAULT_UMASK = 0o022


class StepPrograms(msgspec.Struct, frozen=True, kw_only=True):
    """What the site wants of a step manager: programs, as paths, empty for none, and how long it waits for what.

    `login_required`: a job whose user's login environment cannot be had goes back to the queue. `appends`: what the
    files of a job hold already stays there, where it says nothing of --open-mode. A step may use `ram_percent` of its
    memory (0: any amount) but at least `least_ram_mib`, and `swap_percent` of that as swap (None: any amount).
    """

    task_prolog: str = ""
    task_epilog: str = ""
    unkillable: str = ""
    unkillable_s: float = 60.0
    login_s: float = LOGIN_PATIENCE_S
    login_required: bool = False
    appends: bool = False
    slurm_conf: str = ""
    conf_dir: str = ""
    ram_percent: float = 100.0
    least_ram_mib: int = 0
    swap_percent: float | None = 0.0
    vsize_percent: int = 0
    """Of its memory each process may have so much as address space; 0: any amount."""
    private_dirs: dict[str, str] = {}
    topology: dict[str, str] = {}
    """Variables for all tasks, where the node is in a tree of switches."""


NO_PROGRAMS = StepPrograms()


class LaunchRefusedError(Exception):
    """This node cannot run the step at all; `slurm_rc` is the error to answer with."""

    def __init__(self, message: str, slurm_rc: int = ESLURMD_UID_NOT_FOUND) -> None:
        super().__init__(message)
        self.slurm_rc = slurm_rc


def make_plan(
    spec: LaunchSpec,
    node_name: str,
    host: str,
    working_cluster: str = "",
    cgroup_root: str = "",
    programs: StepPrograms = NO_PROGRAMS,
) -> dict[str, Any]:
    """The plan of a batch step on this node; raises `LaunchRefusedError` where this daemon may not run it."""
    spec = complete_user(spec)
    submitted = environment.read_submitted(spec.environment)
    variables = environment.batch_environment(spec, node_name, working_cluster, programs.slurm_conf)
    return {
        **common_plan(spec, submitted, node_name, cgroup_root, programs),
        "arguments": list(spec.argv[1:]),
        "environment": spec.sight.inherited(variables) | spec.sight.variables[0],
        "job_memory_mib": spec.memory_mib,
        "login": submitted.wants_login,
        "work_dir": spec.work_dir or "/tmp",  # noqa: S108 the user's, as in Slurm
        "stdin": filenames.expand(spec.std_in or "/dev/null", spec, host),
        **_outputs(spec, host),
    }


def _outputs(spec: LaunchSpec, host: str) -> dict[str, str | None]:
    """One that is named as the other, as by `-e /dev/stdout`, joins that: opened, it would be the step manager's."""
    stdout = filenames.expand(filenames.stdout_pattern(spec), spec, host)
    stderr = filenames.expand(spec.std_err, spec, host) if spec.std_err else None
    if stderr in ("/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"):
        stderr = None
    elif stderr and stdout in ("/dev/stderr", "/dev/fd/2", "/proc/self/fd/2"):
        stdout = stderr
    return {"stdout": stdout, "stderr": stderr}


def common_plan(
    spec: LaunchSpec | SrunSpec, submitted: environment.Submitted, node_name: str, cgroup_root: str,
    programs: StepPrograms,
) -> dict[str, Any]:  # fmt: skip
    """What the plans of all kinds of steps say alike: whose the step is, what it may use, what the site wants."""
    return {
        "name": spec.key.name,
        "job_id": spec.job_id,
        "step": spec.key.step,
        "node": node_name,
        "user": spec.user_name,
        "home": spec.home,
        "shell": spec.shell,
        "uid": spec.uid,
        "gid": spec.gid,
        "gids": list(spec.gids),
        "denied": list(spec.sight.denied),
        "limits": submitted.limits,
        "named_limits": sorted(submitted.named_limits),
        "umask": DEFAULT_UMASK if submitted.umask is None else submitted.umask,
        "append": spec.open_mode is OpenMode.APPEND or (programs.appends and spec.open_mode is OpenMode.DEFAULT),
        "cpu_ids": list(spec.cpu_ids),
        "memory_mib": spec.memory_mib,
        "cgroup_root": cgroup_root,
        "programs": msgspec.structs.asdict(programs),
        **_container(spec.container, programs),
        **({"spank": spec.spank} if spec.spank else {}),
    }


def _container(bundle: str, programs: StepPrograms) -> dict[str, Any]:
    """What a plan has whose tasks run in a container (see `containers`)."""
    if not bundle:
        return {}
    return {"container": {"bundle": bundle, "runtime": runtime_in(programs.conf_dir)}, "scratch": scratch.new_name()}


_S = TypeVar("_S", LaunchSpec, SrunSpec)


def looked_up(spec: _S) -> _S:
    """`complete_user` ahead of the plan, by a thread that may wait for the user database; the plan refuses."""
    with contextlib.suppress(LaunchRefusedError):
        return complete_user(spec)
    return spec


def complete_user(spec: _S) -> _S:
    """Fills in what the launch leaves to the node's own user database; refuses users that this daemon cannot become."""
    own = os.geteuid()
    if own != 0 and spec.uid != own:
        raise LaunchRefusedError(
            f"job {spec.job_id} belongs to uid {spec.uid}, but this node daemon runs as uid {own} and can only run "
            "that user's jobs: start flurmd as root to serve others"
        )
    if spec.user_name and spec.home and spec.shell and spec.gids:
        return spec
    try:
        entry = pwd.getpwuid(spec.uid)
    except KeyError:
        if spec.user_name and spec.gids:
            return spec
        if own != 0:  # a container may run as a number without an entry; this daemon has nobody else to become
            name, gids = spec.user_name or str(own), spec.gids or (spec.gid,)
            return msgspec.structs.replace(spec, user_name=name, gids=gids)
        raise LaunchRefusedError(f"job {spec.job_id}: uid {spec.uid} is unknown on this node") from None
    gids = spec.gids or tuple(os.getgrouplist(entry.pw_name, entry.pw_gid))
    return msgspec.structs.replace(
        spec,
        user_name=spec.user_name or entry.pw_name,
        home=spec.home or entry.pw_dir,
        shell=spec.shell or entry.pw_shell,
        gids=gids,
    )
