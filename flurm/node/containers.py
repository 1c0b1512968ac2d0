"""`--container`: a task runs in an OCI bundle, by the runtime that `flurm.config.oci` has found.

All of it is done as the user. The task writes a bundle of its own into the step's scratch folder: the user's
config.json, with the task's command and environment, on the user's root file system. Then it becomes the runtime.
With IgnoreFileConfigJson there is no such copy: what the user has named may be an image or a URL, and is left as it is.
Standard library only.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path
from typing import Any

__all__ = ["delete", "enclosed"]

SCRIPT = "/tmp/slurm/startup"  # noqa: S108 inside the container, as in Slurm
_ENDS = {"null": "\0", "true": "\0", "yes": "\0", "newline": "\n"}
"""What follows each variable in the file of CreateEnvFile."""
_DAEMON_PATH = os.environ.get("PATH", os.defpath)


def enclosed(
    plan: dict[str, Any], task_id: int, argv: list[str], environment: dict[str, str]
) -> tuple[list[str], dict[str, str]]:
    """The command line and environment that run a task in its container. Raises OSError, ValueError."""
    runtime, named = plan["container"]["runtime"], plan["container"]["bundle"]
    if "fault" in runtime:
        raise ValueError(runtime["fault"])
    root = str(Path(named).absolute()) if _has_config(runtime) else named
    inside = _without(environment | {"SLURM_CONTAINER": root}, runtime.get("EnvExclude"))
    variables = [f"{name}={value}" for name, value in inside.items()]
    own = Path(plan["scratch"], str(task_id))
    own.mkdir()
    if _has_config(runtime):
        config = _config(Path(root), argv, variables, is_script="tasks" not in plan)
        (own / "config.json").write_text(json.dumps(config))
        root = config["root"]["path"]
    if end := _ENDS.get(runtime.get("CreateEnvFile", "").lower()):
        (own / "environment").write_bytes(os.fsencode("".join(each + end for each in variables)))
    pattern = _resolve_runtime(runtime["RunTimeRun"])
    line = _expanded(_in_the_shells_place(pattern, environment), plan, task_id, root, argv)
    return ["/bin/sh", "-c", line], _without(environment, runtime.get("RunTimeEnvExclude"))


def delete(plan: dict[str, Any]) -> None:
    """Run RunTimeDelete for each task of a step, with the daemon's PATH. The caller is in the step's cgroup."""
    runtime = plan["container"]["runtime"]
    if pattern := runtime.get("RunTimeDelete"):
        environment = _without(plan["environment"], runtime.get("RunTimeEnvExclude")) | {"PATH": _DAEMON_PATH}
        for task in plan.get("tasks", [{}]):
            line = _expanded(pattern, plan, task.get("id", 0), plan["container"]["bundle"], [])
            subprocess.run(["/bin/sh", "-c", line], env=environment, check=False)


def _has_config(runtime: dict[str, str]) -> bool:
    return runtime.get("IgnoreFileConfigJson", "").lower() not in ("true", "yes", "up", "1")


def _resolve_runtime(pattern: str) -> str:
    """Look up a command's first word on the daemon's PATH. The job's PATH stays, as runtimes pass it to the task."""
    match = re.match(r"\s*(?:exec\s+)?([\w.+-]+)(?=\s|$)", pattern)
    if match and (program := shutil.which(match[1], path=_DAEMON_PATH)):
        return pattern[: match.start(1)] + shlex.quote(program).replace("%", "%%") + pattern[match.end(1) :]
    return pattern


def _in_the_shells_place(pattern: str, environment: dict[str, str]) -> str:
    """A line that is one program, with `exec`: a shell that waited for it would die of signals meant for the task."""
    program = next(iter(pattern.split()), "")
    is_one = not re.search(r"[;&|\n]", pattern) and shutil.which(program, path=environment.get("PATH"))
    return f"exec {pattern}" if is_one else pattern


def _config(bundle: Path, argv: list[str], variables: list[str], *, is_script: bool) -> dict[str, Any]:
    try:
        config: dict[str, Any] = json.loads((bundle / "config.json").read_bytes())
        config["root"]["path"] = str(bundle / config["root"]["path"])
        if is_script:
            script = {"destination": SCRIPT, "type": "none", "source": argv[0], "options": ["bind"]}
            config["mounts"], argv = [*config.get("mounts", ()), script], [SCRIPT, *argv[1:]]
        by_name = {each.partition("=")[0]: each for each in (*config["process"].get("env", ()), *variables)}
        config["process"] |= {"args": argv, "env": list(by_name.values()), "terminal": os.isatty(0)}
    except ValueError as error:
        raise ValueError(f"the container bundle's config.json is not valid JSON: {error}") from None
    except (KeyError, TypeError, AttributeError):
        raise ValueError("the container bundle's config.json must define root.path and process") from None
    return config


def _without(environment: dict[str, str], pattern: str | None) -> dict[str, str]:
    return {
        name: value for name, value in environment.items() if not (pattern and re.search(pattern, f"{name}={value}"))
    }


def _expanded(pattern: str, plan: dict[str, Any], task_id: int, root: str, argv: list[str]) -> str:
    """A command of oci.conf with what its letters stand for."""
    own = f"{plan['scratch']}/{task_id}"
    bundle = own if _has_config(plan["container"]["runtime"]) else root
    values = {
        "b": bundle, "m": own, "e": f"{own}/environment", "r": root, "j": plan["job_id"], "s": plan["step"],
        "t": task_id, "n": plan["node"], "p": os.getpid(), "u": plan["user"], "U": plan["uid"],
    }  # fmt: skip
    words = {letter: shlex.quote(str(value)) for letter, value in values.items()} | {"@": shlex.join(argv), "%": "%"}
    return re.sub(r"%(.)", lambda found: words.get(found[1], found[0]), pattern)
