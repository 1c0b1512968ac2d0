"""From srun's command line to the parts of its step. `srun A` has one, `srun A : B` two, and so has
`srun --het-group=0,1 A`. They run

outside of a job              in a job that is made for them, with a part for each
in a heterogeneous job        each in a part of that: the one at its own place, unless --het-group names others
in a plain job                each on other nodes of it
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import NamedTuple

from flurm.client import federation, plugins
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.job_fields.layout import is_arbitrary
from flurm.client.options import Given, parse
from flurm.client.sbatch.request import Options
from flurm.client.srun import launch, step
from flurm.client.srun.options import OF_ALL_PARTS, OPTIONS, in_force, with_the_jobs_cpus
from flurm.client.steps import allocation, groups
from flurm.client.steps.asking import number, with_enough_tasks
from flurm.client.steps.terminal import handle_of
from flurm.client.steps.voice import Voice
from protocol import messages as wire
from protocol.constants import ShowFlag
from protocol.errno import Errno
from protocol.hostlist import HostlistError, expand, fold

__all__ = ["Part", "Written", "agreed", "alone", "job_id_of", "job_of", "read", "within"]

_OF_ONE_PART = ("interactive", "multi_prog", "pty")


class Written(NamedTuple):
    """What stands between two colons."""

    given: Given
    command: list[str]


class Part(NamedTuple):
    """Tasks that run one command by the same options."""

    options: Options
    command: list[str]
    variables: Mapping[str, str]
    """Those of this process, as its part of the job sees them."""
    group: int
    """Which part of the job that is."""


def read(argv: list[str]) -> list[Written]:
    """The command line; a part without a command has that of the next. Raises UsageError."""
    given, words = parse("srun", OPTIONS + plugins.present().options, argv, operands_end=True)
    if ":" not in words:
        return [Written(given, words)]
    colon = words.index(":")
    rest = read(words[colon + 1 :])
    return [Written(given, words[:colon] or rest[0].command), *rest]


def alone(written: list[Written], voice: Voice) -> list[Part]:
    """The parts of a step for which a job is made. Raises CommandError."""
    if any("het_group" in dict(each.given) for each in written):
        raise voice.failure("--het-group can only be used within a heterogeneous job")
    if any("relative" in dict(each.given) for each in written):
        raise voice.failure("--relative can only be used within a job allocation")
    parts = [
        Part(in_force(each.given, before=[one.given for one in written[:place]]), each.command, os.environ, place)
        for place, each in enumerate(written)
    ]
    return _completed(parts, voice)


def within(written: list[Written], got: list[wire.Allocation], job_id: int, voice: Voice, *, packs: bool) -> list[Part]:
    """The parts of a step in the job that has `got`, in the order of the job's parts. Raises CommandError."""
    parts, named = [], next((group for group, each in enumerate(got) if each.job_id == job_id), 0)
    for place, (given, command) in enumerate(written):
        usual = place if written[1:] and got[1:] else named
        for group in _groups(dict(given), usual, len(got), voice):
            if got[1:] and not got[group].node_cnt:
                raise voice.failure(f"Component {group} of the heterogeneous job has ended")
            variables = groups.seen_by(group, os.environ) if got[1:] else os.environ
            options = {**in_force(given, variables, [one.given for one in written[:place]]), "jobid": str(job_id)}
            options = with_the_jobs_cpus(options, variables)
            own = step.within(
                got[group], options, dict(given), voice, is_part=len(written) > len(got) == 1, packs=packs
            )
            parts.append(Part(own, command, variables, group))
    if got[1:] and len({each.group for each in parts}) < len(parts):
        raise voice.failure(
            "A heterogeneous job component is specified twice; srun runs only one command per component"
        )
    if parts[1:] and not got[1:] and (needed := sum(map(_least_nodes, parts))) > got[0].node_cnt:
        raise voice.failure(
            f"The step components need {needed} separate nodes, but the job has {got[0].node_cnt}; check -N"
        )
    return _completed(sorted(parts, key=lambda each: each.group), voice)


def agreed(written: list[Written], voice: Voice) -> list[Written]:
    """What holds for a step as a whole counts wherever it is typed. Raises CommandError."""
    common: dict[str, str | None] = {}
    for name, value in (pair for each in written for pair in dict(each.given).items() if pair[0] in OF_ALL_PARTS):
        if common.setdefault(name, value) != value:
            raise voice.failure(
                f"--{name.replace('_', '-')} must be the same for all components of a heterogeneous step"
            )
    return [each._replace(given=[*each.given, *common.items()]) for each in written]


def job_id_of(options: Options, controller: Controller, voice: Voice) -> int:
    """That of --jobid; `12_3` is the task of an array, as squeue shows it."""
    array, _, task = (options["jobid"] or "").partition("_")
    if not (array.isdecimal() and task.isdecimal()):
        return number(options, "jobid", voice) or 0
    try:
        found = federation.job(int(array), controller, ShowFlag.ALL)
        return next(job.job_id for job in found if job.array_task_id == int(task))
    except (Refused, StopIteration):
        raise voice.failure(f"Job {array}_{task} is not running") from None


def job_of(job_id: int, written: list[Written], controller: Controller, voice: Voice) -> list[wire.Allocation]:
    """What the job has, part by part where anything speaks of parts. Raises CommandError."""
    try:
        got = allocation.confirm(job_id, controller, voice)
        may_have_parts = written[1:] or "het_group" in dict(written[0].given) or groups.SIZE in os.environ
        return allocation.parts_of(got.job_id, controller) if may_have_parts else [got]
    except Refused as error:
        is_over = error.number == Errno.ESLURM_ALREADY_DONE
        what = (
            f"Slurm job {job_id} has expired" if is_over else f"Unable to confirm allocation for job {job_id}: {error}"
        )
        raise voice.failure(
            f"{what}\nsrun: Check SLURM_JOB_ID environment variable. Expired or invalid job {job_id}"
        ) from error


def _groups(typed: Options, usual: int, count: int, voice: Voice) -> list[int]:
    """Those that `1,3-5` names, of a job with so many."""
    text = typed.get("het_group", str(usual)) or ""
    if "het_group" in typed and count == 1:
        raise voice.failure("--het-group can only be used within a heterogeneous job")
    if not re.fullmatch(r"[0-9]{1,9}(-[0-9]{1,9})?(,[0-9]{1,9}(-[0-9]{1,9})?)*", text):
        raise voice.failure(f'Invalid --het-group specification "{text}"')
    runs = [sorted(map(int, each.split("-"))) for each in text.split(",")]
    if (last := max(run[-1] for run in runs)) >= count:
        raise voice.failure(f"The job has no component {last}; valid components are 0 to {count - 1}")
    return sorted({group for run in runs for group in range(run[0], run[-1] + 1)})


def _least_nodes(part: Part) -> int:
    least = (part.options.get("nodes") or "").partition("-")[0]
    return int(least) if least.isdecimal() else 1


def _completed(parts: list[Part], voice: Voice) -> list[Part]:
    if not all(each.command for each in parts):
        raise CommandError("srun: fatal: No command given to execute.")
    if parts[1:] and (name := next((name for name in _OF_ONE_PART for each in parts if name in each.options), None)):
        raise voice.failure(f"--{name.replace('_', '-')} is not supported in a heterogeneous step")
    return [each._replace(options=_final(each, voice)) for each in parts]


def _final(part: Part, voice: Voice) -> Options:
    options = dict(part.options)
    if "pty" in options and not os.isatty(handle_of(options, voice)):
        voice.complain("Not using a pseudo-terminal, disregarding --pty option")
        del options["pty"]
    counted = with_enough_tasks(launch.with_tasks_of_programs(part.command, options, voice), voice)
    return _with_few_enough_names(counted, voice)


def _with_few_enough_names(options: Options, voice: Voice) -> Options:
    """The options with the first of the named nodes, where these are more than -N or the tasks allow."""
    try:
        named = list(dict.fromkeys(expand(options.get("nodelist"))))
    except HostlistError:  # is complained of where the job is described
        return options
    bounds = ((options.get("nodes") or "").rpartition("-")[2], options.get("ntasks") or "")
    most = min((int(each) for each in bounds if each.isdecimal()), default=0)
    if not 0 < most < len(named) or is_arbitrary(options):
        return options
    voice.tell(
        f"Warning: the node list has {len(named)} nodes, but the step can use at most {most}; "
        f"using {fold(named[:most])}"
    )
    return {**options, "nodelist": ",".join(named[:most])}
