"""Conversion of a `LaunchSpec` into the plan that a stepd executes. All decisions are made here.

A plan is a plain dictionary stored in the spool as JSON, so the stepd and its tasks need no library to read it.
`plan_types` documents its keys.
"""

import contextlib
import os
import pwd
from pathlib import PurePath

import msgspec

from flurm.config.oci import load_oci_settings
from flurm.node import scratch
from flurm.node.error_numbers import ESLURMD_UID_NOT_FOUND
from flurm.node.images.detection import RuntimeSettings
from flurm.node.launch import image_plan
from flurm.node.launch.plan_types import BatchPlan, CommonPlan, SiteSection
from flurm.node.launch.rendezvous import with_rendezvous
from flurm.node.launch.srun_spec import SrunSpec
from flurm.node.login_env import LOGIN_TIMEOUT_S, extend_path
from flurm.node.stepd.stall import HEARTBEAT_VARIABLE
from flurm.slurm.launch import environment, filenames
from flurm.slurm.launch.spec import LaunchSpec, OpenMode

DEFAULT_UMASK = 0o022


class StepdSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The site's settings for a stepd: program paths (empty for none), timeouts and memory limits.

    `login_required` requeues a job whose login environment is unavailable.
    `appends` makes append the default --open-mode. A step may use `ram_percent` of its memory (0 is unlimited) but at
    least `min_ram_mib`, plus `swap_percent` of that as swap (None is unlimited).
    """

    task_prolog: str = ""
    task_epilog: str = ""
    unkillable: str = ""
    unkillable_s: float = 60.0
    kill_wait_s: float = 30.0
    login_s: float = LOGIN_TIMEOUT_S
    login_required: bool = False
    appends: bool = False
    requires_work_dir: bool = False
    """Whether a task fails without its working directory. Slurm creates it or uses /tmp."""
    slurm_conf: str = ""
    conf_dir: str = ""
    command_dir: str = ""
    """The directories for the end of the tasks' PATH, separated by colons."""
    ram_percent: float = 100.0
    min_ram_mib: int = 0
    swap_percent: float | None = 0.0
    vsize_percent: int = 0
    """VSizeFactor: each process's address space limit as a percentage of the step's memory; 0 is unlimited."""
    use_pam: bool = False
    pam_timeout_s: float = 60.0
    """How long the PAM stack may take to open or to close a step's session."""
    private_dirs: dict[str, str] = {}
    topology: dict[str, str] = {}
    """The topology variables for all tasks, if the node is in a switch tree."""
    images: RuntimeSettings = RuntimeSettings()


DEFAULT_STEPD_SETTINGS = StepdSettings()


class LaunchRefusedError(Exception):
    """This node cannot run the step. `slurm_rc` is the error code for the reply."""

    def __init__(self, message: str, slurm_rc: int = ESLURMD_UID_NOT_FOUND) -> None:
        """Describe why this node cannot run a step. `slurm_rc` is the error code for the launch reply."""
        super().__init__(message)
        self.slurm_rc = slurm_rc


def make_plan(
    spec: LaunchSpec,
    node_name: str,
    host: str,
    working_cluster: str = "",
    cgroup_root: str = "",
    programs: StepdSettings = DEFAULT_STEPD_SETTINGS,
) -> BatchPlan:
    """Build the stepd plan for a batch step. Raises `LaunchRefusedError` if flurmd may not run it."""
    spec = resolve_user(spec)
    submitted = environment.parse_submitted_environment(spec.environment)
    variables = environment.batch_environment(spec, node_name, working_cluster, programs.slurm_conf)
    variables = with_rendezvous(extend_path(variables, programs.command_dir), spec.run, spec.node_id)
    variables.pop(HEARTBEAT_VARIABLE, None)  # It belongs to the job that submitted this one.
    if pattern := spec.run.get("heartbeat_file"):
        variables[HEARTBEAT_VARIABLE] = str(PurePath(spec.work_dir, filenames.expand_filename(pattern, spec, host)))
    stdout, stderr = _output_paths(spec, host)
    return {
        **common_plan(spec, submitted, node_name, cgroup_root, programs),
        "arguments": list(spec.argv[1:]),
        "environment": spec.gres_access.inherit(variables) | spec.gres_access.variables[0],
        "job_memory_mib": spec.memory_mib,
        "job_cpu_ids": list(spec.cpu_ids),
        "job_denied": list(spec.gres_access.denied),
        "login": submitted.wants_login,
        "work_dir": spec.work_dir or "/tmp",  # noqa: S108  # Same default as in Slurm.
        "stdin": filenames.expand_filename(spec.std_in or "/dev/null", spec, host),
        "stdout": stdout,
        "stderr": stderr,
    }


def _output_paths(spec: LaunchSpec, host: str) -> tuple[str, str | None]:
    """Return the expanded stdout and stderr paths of a batch step."""
    stdout = filenames.expand_filename(filenames.stdout_pattern(spec), spec, host)
    stderr = filenames.expand_filename(spec.std_err, spec, host) if spec.std_err else None
    # Merge a stream that names the other, as in `-e /dev/stdout`. Opening that path would give the stepd's stream.
    if stderr in ("/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"):
        stderr = None
    elif stderr and stdout in ("/dev/stderr", "/dev/fd/2", "/proc/self/fd/2"):
        stdout = stderr
    return stdout, stderr


def common_plan(
    spec: LaunchSpec | SrunSpec,
    submitted: environment.SubmittedEnvironment,
    node_name: str,
    cgroup_root: str,
    programs: StepdSettings,
) -> CommonPlan:
    """Return the plan entries common to all kinds of step: owner, resources and site settings."""
    plan: CommonPlan = {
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
        "denied": list(spec.gres_access.denied),
        "limits": submitted.limits,
        "named_limits": sorted(submitted.explicit_limits),
        "umask": DEFAULT_UMASK if submitted.umask is None else submitted.umask,
        "append": spec.open_mode is OpenMode.APPEND or (programs.appends and spec.open_mode is OpenMode.DEFAULT),
        "cpu_ids": list(spec.cpu_ids),
        "memory_mib": spec.memory_mib,
        "cgroup_root": cgroup_root,
        "programs": _site_section(programs),
    }
    if spec.run:
        plan["run"] = spec.run
    if gpus := spec.gres_access.nvidia_gpus:
        plan["gpus"] = gpus
    if spec.spank:
        plan["spank"] = spec.spank
    if image_plan.is_bundle(spec.container):
        plan["container"] = {"bundle": spec.container, "runtime": load_oci_settings(programs.conf_dir)}
        plan["scratch"] = scratch.new_path()
    else:
        image_plan.add_image(plan, spec, programs.images)
    return plan


def _site_section(settings: StepdSettings) -> SiteSection:
    """Convert the site's stepd settings to the dict stored under "programs" in a step's launch plan."""
    return {
        "task_prolog": settings.task_prolog,
        "task_epilog": settings.task_epilog,
        "unkillable": settings.unkillable,
        "unkillable_s": settings.unkillable_s,
        "kill_wait_s": settings.kill_wait_s,
        "login_s": settings.login_s,
        "login_required": settings.login_required,
        "appends": settings.appends,
        "requires_work_dir": settings.requires_work_dir,
        "slurm_conf": settings.slurm_conf,
        "conf_dir": settings.conf_dir,
        "command_dir": settings.command_dir,
        "ram_percent": settings.ram_percent,
        "least_ram_mib": settings.min_ram_mib,
        "swap_percent": settings.swap_percent,
        "vsize_percent": settings.vsize_percent,
        "use_pam": settings.use_pam,
        "pam_timeout_s": settings.pam_timeout_s,
        "private_dirs": settings.private_dirs,
        "topology": settings.topology,
    }


def try_resolve_user[S: (LaunchSpec, SrunSpec)](spec: S) -> S:
    """Fill in the spec's user details early, in a thread that may block on the user database.

    On failure, return the spec unchanged. Building the plan rejects it later.
    """
    with contextlib.suppress(LaunchRefusedError):
        return resolve_user(spec)
    return spec


def resolve_user[S: (LaunchSpec, SrunSpec)](spec: S) -> S:
    """Fill in a missing user name, home, shell and groups from this node's user database.

    Raises `LaunchRefusedError` if flurmd cannot become the user.
    """
    daemon_uid = os.geteuid()
    if daemon_uid != 0 and spec.uid != daemon_uid:
        raise LaunchRefusedError(
            f"job {spec.job_id} belongs to uid {spec.uid}, but this node daemon runs as uid {daemon_uid} "
            "and can only run "
            "that user's jobs: start flurmd as root to serve others"
        )
    if spec.user_name and spec.home and spec.shell and spec.gids:
        return spec
    try:
        entry = pwd.getpwuid(spec.uid)
    except KeyError:
        if spec.user_name and spec.gids:
            return spec
        # A container may run under a UID with no passwd entry, and this daemon cannot switch users.
        if daemon_uid != 0:
            name, gids = spec.user_name or str(daemon_uid), spec.gids or (spec.gid,)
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
