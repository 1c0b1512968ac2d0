"""Support for `--container`: running a task in an OCI bundle with the runtime from oci.conf.

Everything runs as the user. The task writes its own bundle to the step's scratch directory and then executes the
runtime. That bundle is the user's config.json and root file system with the task's command and environment. With
IgnoreFileConfigJson no copy is made, and the user's argument, which may be an image or a URL, is passed unchanged.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING, Any

from flurm.node import scratch

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import StepPlan


SCRIPT = "/tmp/slurm/startup"  # noqa: S108  # The path inside the container, as in Slurm.
_ENV_FILE_TERMINATORS = {"null": "\0", "true": "\0", "yes": "\0", "newline": "\n"}
"""The terminator after each variable in the environment file, by value of CreateEnvFile."""
_DAEMON_PATH = os.environ.get("PATH", os.defpath)


def prepare_container_command(
    plan: StepPlan, task_id: int, argv: list[str], environment: dict[str, str]
) -> tuple[list[str], dict[str, str]]:
    """Write the task's bundle and return the argv and environment that run it in its container.

    Raises OSError or ValueError.
    """
    runtime, bundle = plan["container"]["runtime"], plan["container"]["bundle"]
    if "fault" in runtime:
        raise ValueError(runtime["fault"])
    root = str(Path(bundle).absolute()) if _uses_config_json(runtime) else bundle
    container_env = _exclude_variables(environment | {"SLURM_CONTAINER": root}, runtime.get("EnvExclude"))
    variables = [f"{name}={value}" for name, value in container_env.items()]
    task_dir = Path(scratch.path_of(plan), str(task_id))
    task_dir.mkdir()
    if _uses_config_json(runtime):
        config = _build_task_config(Path(root), argv, variables, is_script="tasks" not in plan)
        (task_dir / "config.json").write_text(json.dumps(config))
        root = config["root"]["path"]
    if terminator := _ENV_FILE_TERMINATORS.get(runtime.get("CreateEnvFile", "").lower()):
        (task_dir / "environment").write_bytes(os.fsencode("".join(variable + terminator for variable in variables)))
    pattern = _resolve_runtime(runtime["RunTimeRun"])
    command = _expand_command(_prefix_exec(pattern, environment), plan, task_id, root, argv)
    return ["/bin/sh", "-c", command], _exclude_variables(environment, runtime.get("RunTimeEnvExclude"))


def delete_containers(plan: StepPlan) -> None:
    """Run RunTimeDelete for each task of a step, with the daemon's PATH. The caller is in the step's cgroup."""
    runtime = plan["container"]["runtime"]
    if pattern := runtime.get("RunTimeDelete"):
        environment = _exclude_variables(plan["environment"], runtime.get("RunTimeEnvExclude")) | {"PATH": _DAEMON_PATH}
        for task_id in [task["id"] for task in plan["tasks"]] if "tasks" in plan else [0]:
            command = _expand_command(pattern, plan, task_id, plan["container"]["bundle"], [])
            subprocess.run(["/bin/sh", "-c", command], env=environment, check=False)


def _uses_config_json(runtime: dict[str, str]) -> bool:
    """Return whether the oci.conf settings in `runtime` leave IgnoreFileConfigJson off."""
    return runtime.get("IgnoreFileConfigJson", "").lower() not in ("true", "yes", "up", "1")


def _resolve_runtime(pattern: str) -> str:
    """Return an oci.conf command with its first word looked up on the daemon's PATH.

    The job's PATH is left unchanged, because container runtimes pass it to the task.
    """
    match = re.match(r"\s*(?:exec\s+)?([\w.+-]+)(?=\s|$)", pattern)
    if match and (program := shutil.which(match[1], path=_DAEMON_PATH)):
        return pattern[: match.start(1)] + shlex.quote(program).replace("%", "%%") + pattern[match.end(1) :]
    return pattern


def _prefix_exec(pattern: str, environment: dict[str, str]) -> str:
    """Prefix a simple shell command with `exec`, since a waiting shell would die of the task's signals."""
    program = next(iter(pattern.split()), "")
    is_simple_command = not re.search(r"[;&|\n]", pattern) and shutil.which(program, path=environment.get("PATH"))
    return f"exec {pattern}" if is_simple_command else pattern


def _build_task_config(bundle: Path, argv: list[str], variables: list[str], *, is_script: bool) -> dict[str, Any]:
    """Return an OCI bundle's config.json with the task's command and environment.

    With `is_script`, `argv[0]` is a batch script, which is mounted into the container. Raises ValueError.
    """
    try:
        config: dict[str, Any] = json.loads((bundle / "config.json").read_bytes())
        config["root"]["path"] = str(bundle / config["root"]["path"])
        if is_script:
            script = {"destination": SCRIPT, "type": "none", "source": argv[0], "options": ["bind"]}
            config["mounts"], argv = [*config.get("mounts", ()), script], [SCRIPT, *argv[1:]]
        by_name = {variable.partition("=")[0]: variable for variable in (*config["process"].get("env", ()), *variables)}
        config["process"] |= {"args": argv, "env": list(by_name.values()), "terminal": os.isatty(0)}
    except ValueError as error:
        raise ValueError(f"the container bundle's config.json is not valid JSON: {error}") from None
    except KeyError, TypeError, AttributeError:
        raise ValueError("the container bundle's config.json must define root.path and process") from None
    return config


def _exclude_variables(environment: dict[str, str], pattern: str | None) -> dict[str, str]:
    """Return the environment without the variables whose NAME=value matches the regular expression."""
    return {
        name: value for name, value in environment.items() if not (pattern and re.search(pattern, f"{name}={value}"))
    }


def _expand_command(pattern: str, plan: StepPlan, task_id: int, root: str, argv: list[str]) -> str:
    """Expand the % patterns in a command from oci.conf. `root` replaces %r, and `argv` replaces %@."""
    task_dir = f"{plan['scratch']}/{task_id}"
    bundle = task_dir if _uses_config_json(plan["container"]["runtime"]) else root
    values = {
        "b": bundle, "m": task_dir, "e": f"{task_dir}/environment", "r": root, "j": plan["job_id"], "s": plan["step"],
        "t": task_id, "n": plan["node"], "p": os.getpid(), "u": plan["user"], "U": plan["uid"],
    }  # fmt: skip
    replacements = {letter: shlex.quote(str(value)) for letter, value in values.items()} | {
        "@": shlex.join(argv),
        "%": "%",
    }
    return re.sub(r"%(.)", lambda match: replacements.get(match[1], match[0]), pattern)
