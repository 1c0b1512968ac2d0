r"""File name patterns of a job's input and output, as slurmd expands them.

A replacement is `%` + optional width + letter; numbers are padded with zeros to the width (at most ten digits), words
are not. `%%` is a percent sign, an unknown letter stays as it is written. Of a width that no known letter follows
only the last digit is left. A backslash anywhere switches expansion off for the whole name, and one backslash is taken
off each that is there.

    %j job id       %A array's job id   %a array task id   %n node id (from 0)   %t task id (from 0)
    %J job[.step]   %x job name         %u user            %N host               %s step name ('batch')
    %b array task id modulo ten (releases before 23.02 keep it as written)
    %r restart count (24.11 keeps it as written)
"""

from __future__ import annotations

import re

from flurm.node.spec import BATCH_STEP, NO_VAL, LaunchSpec

_PATTERN = re.compile(r"%([0-9]*)((?<=%)%|[A-Za-z]?)")
_MAX_WIDTH = 10
LONGEST_NAME = 4096
"""As long as Linux takes it for a file."""


def expand(pattern: str, spec: LaunchSpec, host: str, task_id: int = 0, kept: str = "") -> str:
    """The file name that `pattern` stands for in this step on this host, but for the letters that are `kept`."""
    if "\\" in pattern:
        return re.sub(r"\\(.?)", r"\1", pattern, flags=re.DOTALL)
    numbers, words = _values(spec, host, task_id)

    def replace(match: re.Match[str]) -> str:
        width, letter = match[1], match[2]
        if letter and letter in kept:
            return match[0]
        if letter == "%":
            return "%"
        if letter in words:
            return words[letter]
        if letter in numbers:
            return f"{numbers[letter]:0{min(int(width.lstrip('0')[:3] or 0), _MAX_WIDTH)}d}"
        return width[-1] + letter if width else match[0]

    return _PATTERN.sub(replace, pattern)


def names_in(job_id: int, step_id: int, user_name: str, variables: dict[str, str], node_id: int = 0) -> LaunchSpec:
    """What patterns stand for in a step of srun, whose environment alone knows the job's name and array."""
    array = [variables.get(f"SLURM_ARRAY_{name}_ID", "") for name in ("JOB", "TASK")]
    job, task = (int(text) if text.isdecimal() and len(text) <= _MAX_WIDTH else NO_VAL for text in array)
    return LaunchSpec(
        job_id=job_id, uid=NO_VAL, gid=NO_VAL, script=b"", step_id=step_id, array_job_id=job if task != NO_VAL else 0,
        array_task_id=task, user_name=user_name, job_name=variables.get("SLURM_JOB_NAME", ""), node_id=node_id,
    )  # fmt: skip


def stdout_pattern(spec: LaunchSpec) -> str:
    """The output pattern of a job: its own, else Slurm's default."""
    return spec.std_out or usual_output(is_of_array=spec.is_array_task)


def usual_output(*, is_of_array: bool) -> str:
    """The output pattern of a batch job that names none."""
    return "slurm-%A_%a.out" if is_of_array else "slurm-%j.out"


def _values(spec: LaunchSpec, host: str, task_id: int) -> tuple[dict[str, int], dict[str, str]]:
    numbers = {
        "A": spec.array_job_id if spec.is_array_task else spec.job_id,
        "a": spec.array_task_id,
        "b": spec.array_task_id % 10,
        "j": spec.job_id,
        "n": 0 if spec.step_id == BATCH_STEP else spec.node_id,
        "r": spec.restart_count,
        "t": task_id,
    }
    words = {"N": host, "s": spec.key.step, "u": spec.user_name, "x": spec.job_name}
    if words["s"].isdecimal():
        numbers["s"] = int(words.pop("s"))
    if spec.step_id == BATCH_STEP:
        numbers["J"] = spec.job_id
    else:
        words["J"] = f"{spec.job_id}.{spec.step_id}"
    return numbers, words
