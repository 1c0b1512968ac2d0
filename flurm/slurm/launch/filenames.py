"""Expansion of filename patterns for a job's input and output, as in slurmd.

A specifier is `%`, an optional width and a letter. Numbers are zero-padded to the width (at most ten digits); strings
are not. `%%` is a percent sign, and an unknown letter is left unchanged.

    %j job id       %A array's job id   %a array task id   %n node id (from 0)   %t task id (from 0)
    %J job[.step]   %x job name         %u user            %N host               %s step name ('batch')
    %b array task id modulo ten (not expanded before 23.02)
    %r restart count (not expanded by 24.11)
"""

import re

from flurm.slurm.launch.spec import BATCH_STEP, NO_VAL, LaunchSpec

_PATTERN = re.compile(r"%([0-9]*)((?<=%)%|[A-Za-z]?)")
_MAX_WIDTH = 10
MAX_PATH_LENGTH = 4096
"""Linux's PATH_MAX."""


def expand_filename(pattern: str, spec: LaunchSpec, host: str, task_id: int = 0, skip_letters: str = "") -> str:
    """Expand a filename pattern for a step on this host, leaving specifiers in `skip_letters` unchanged."""
    # Any backslash disables expansion for the whole name. One level of backslashes is removed.
    if "\\" in pattern:
        return re.sub(r"\\(.?)", r"\1", pattern, flags=re.DOTALL)
    numbers, strings = _specifier_values(spec, host, task_id)

    def replace(match: re.Match[str]) -> str:
        """Return the expansion of one % specifier."""
        width, letter = match[1], match[2]
        if letter and letter in skip_letters:
            return match[0]
        if letter == "%":
            return "%"
        if letter in strings:
            return strings[letter]
        if letter in numbers:
            return f"{numbers[letter]:0{min(int(width.lstrip('0')[:3] or 0), _MAX_WIDTH)}d}"
        # If no known letter follows a width, only its last digit remains.
        return width[-1] + letter if width else match[0]

    return _PATTERN.sub(replace, pattern)


def srun_filename_spec(
    job_id: int, step_id: int, user_name: str, variables: dict[str, str], node_id: int = 0
) -> LaunchSpec:
    """Build a minimal LaunchSpec for expanding filename patterns in an srun step.

    The job name and array IDs come from the step's environment, which is their only source.
    """
    array = [variables.get(f"SLURM_ARRAY_{name}_ID", "") for name in ("JOB", "TASK")]
    job, task = (int(text) if text.isdecimal() and len(text) <= _MAX_WIDTH else NO_VAL for text in array)
    return LaunchSpec(
        job_id=job_id, uid=NO_VAL, gid=NO_VAL, script=b"", step_id=step_id, array_job_id=job if task != NO_VAL else 0,
        array_task_id=task, user_name=user_name, job_name=variables.get("SLURM_JOB_NAME", ""), node_id=node_id,
    )  # fmt: skip


def stdout_pattern(spec: LaunchSpec) -> str:
    """Return the job's output filename pattern, or Slurm's default if it has none."""
    return spec.std_out or default_output_pattern(is_array_task=spec.is_array_task)


def default_output_pattern(*, is_array_task: bool) -> str:
    """Return Slurm's default output filename pattern for a batch job."""
    return "slurm-%A_%a.out" if is_array_task else "slurm-%j.out"


def _specifier_values(spec: LaunchSpec, host: str, task_id: int) -> tuple[dict[str, int], dict[str, str]]:
    """Return the numeric and the string values of filename pattern specifiers such as %j, by letter."""
    numbers = {
        "A": spec.array_job_id if spec.is_array_task else spec.job_id,
        "a": spec.array_task_id,
        "b": spec.array_task_id % 10,
        "j": spec.job_id,
        "n": 0 if spec.step_id == BATCH_STEP else spec.node_id,
        "r": spec.restart_count,
        "t": task_id,
    }
    strings = {"N": host, "s": spec.key.step, "u": spec.user_name, "x": spec.job_name}
    if strings["s"].isdecimal():
        numbers["s"] = int(strings.pop("s"))
    if spec.step_id == BATCH_STEP:
        numbers["J"] = spec.job_id
    else:
        strings["J"] = f"{spec.job_id}.{spec.step_id}"
    return numbers, strings
