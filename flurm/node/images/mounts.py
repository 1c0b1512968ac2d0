"""Which of the host's directories a step's container has, and where its tasks start."""

import os
import re
from pathlib import Path
from typing import TYPE_CHECKING

from flurm.node import spool
from flurm.node.images.entry import ContainerError
from protocol.container_images import Mount, split_mounts

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan

_SYSTEM_DIRS = r"/|/(usr|var|opt|run|usr/local)|/(usr/(local/)?)?(bin|sbin|lib\w*|etc|dev|proc|sys)(/.*)?"
"""The host's directories that would hide the image's."""


def plan_mounts(plan: StepPlan, cwd: str, environment: dict[str, str]) -> list[Mount]:
    """Return the mounts, outermost first. --container-mounts overrides the others. Raises ContainerError."""
    options, run = plan["image"]["options"], plan.get("run", {})
    mounts_home = options.get("container_mount_home")
    shared = ["/tmp", environment.get("TMPDIR", ""), run["code"]["directory"] if "code" in run else ""]  # noqa: S108
    shared += [plan["home"]] if mounts_home else []
    # A task that lacks its working directory starts in the home directory, which the job did not ask to share.
    hides_home = mounts_home is False or not Path(plan["work_dir"]).is_dir()
    shared += [] if hides_home and Path(plan["home"]).resolve().is_relative_to(cwd) else [cwd]
    mounts = [
        Mount(path, os.path.normpath(path))
        for path in shared
        if path.startswith("/") and os.path.isdir(path) and not re.fullmatch(_SYSTEM_DIRS, path)  # noqa: PTH112
    ]
    links = (f"{run['input_dir']}/{item['path']}" for item in run.get("inputs", ()) if item["data_id"])
    mounts += [Mount(path, path, is_read_only=True) for path in map(os.readlink, filter(os.path.islink, links))]
    if "tasks" not in plan:
        script = f"{plan['image']['step_directory']}/{spool.SCRIPT}"
        mounts.append(Mount(script, script, is_read_only=True))
    for source, target, is_read_only in split_mounts(options.get("container_mounts", "")):
        if not os.path.exists(path := resolve_path(source, plan, cwd)):  # noqa: PTH110
            raise ContainerError(f"--container-mounts: {path} does not exist on this node, or you cannot reach it")
        mounts.append(Mount(path, resolve_path(target, plan, cwd), is_read_only))
    return sorted({mount.target: mount for mount in mounts}.values(), key=lambda mount: mount.target)


def resolve_path(path: str, plan: StepPlan, cwd: str) -> str:
    """Return the absolute form of a path that may start with ~ or be relative to the job's directory."""
    return os.path.normpath(Path(cwd, re.sub("^~(?=/|$)", lambda _: plan["home"], path)))
