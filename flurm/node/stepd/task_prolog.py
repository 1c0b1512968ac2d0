"""TaskProlog and TaskEpilog, which run as the user in the working directory before and after a task.

A TaskProlog prints directives for the task (slurm.conf(5)): `export NAME=value`, `unset NAME`, and `print text` for a
line in the job's output. A directive must start its line. Other lines and stderr are ignored.
"""

import subprocess
from collections.abc import Mapping
from typing import NamedTuple


class TaskPrologResult(NamedTuple):
    """The effect of a TaskProlog: the updated environment and the lines to print to the job's stdout."""

    environment: dict[str, str]
    lines: list[str]


def parse_task_prolog_output(output: str, environment: Mapping[str, str]) -> TaskPrologResult:
    """Apply a TaskProlog's export, unset and print directives to a copy of the environment.

    A value is everything after the first '=', including spaces.
    """
    changed, lines = dict(environment), []
    for line in output.split("\n"):
        directive, _, rest = line.partition(" ")
        if directive == "print" and line != directive:
            lines.append(rest.lstrip())
        elif directive == "unset":
            changed.pop(rest.strip(), None)
        elif directive == "export":
            name, equals, value = rest.partition("=")
            if equals and name.strip():
                changed[name.strip()] = value
    return TaskPrologResult(changed, lines)


def run_task_prolog(path: str, environment: Mapping[str, str], slurm_conf: str = "") -> tuple[int, str]:
    """Run a task prolog and return (exit status, stdout). The status is 128 + N for signal N.

    Raises OSError if it cannot be executed.
    """
    result = subprocess.run(
        [path],
        env=_environment(environment, "prolog_task", slurm_conf),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        check=False,
        process_group=0,
    )
    status = result.returncode if result.returncode >= 0 else 128 - result.returncode
    return status, result.stdout.decode("utf-8", "surrogateescape")


def run_task_epilog(path: str, environment: Mapping[str, str], slurm_conf: str = "") -> int:
    """Run a task epilog and return its exit status. Its stdout is discarded, and its stderr is the job's."""
    return subprocess.run(
        [path],
        env=_environment(environment, "epilog_task", slurm_conf),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        check=False,
        process_group=0,
    ).returncode


def _environment(environment: Mapping[str, str], context: str, slurm_conf: str) -> dict[str, str]:
    """Return a task prolog's or epilog's environment: the task's, plus two Slurm variables.

    `context` becomes SLURM_SCRIPT_CONTEXT, and a non-empty `slurm_conf` becomes SLURM_CONF.
    """
    added = {"SLURM_SCRIPT_CONTEXT": context} | ({"SLURM_CONF": slurm_conf} if slurm_conf else {})
    return {**environment, **added}
