"""sstat: what the steps of a job have used so far. The controller knows which there are; their nodes measure."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from flurm.accounting import measured
from flurm.client import federation, name_lists
from flurm.client.accounting import table
from flurm.client.accounting.amounts import amount, unit_named
from flurm.client.accounting.asking import parts
from flurm.client.accounting.measured import MEASURED, SPEEDS, disks
from flurm.client.accounting.table import Column
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.options import flag, parse, takes
from flurm.client.steps.names import name_of, selected, step_id
from flurm.client.steps.nodes import Nodes
from flurm.core.records.registry import STANDARD_TRES
from flurm.core.records.used import NOTHING_USED
from protocol import hostlist
from protocol import messages as wire
from protocol.constants import MAX_NORMAL_STEP, NO_VAL, MessageType, ShowFlag
from protocol.errno import Errno

__all__ = ["COLUMNS", "OPTIONS", "run"]

OPTIONS = (
    *table.LAYOUTS,
    flag("allsteps", "a"),
    takes("format", "o", "format", "fields"),
    flag("helpformat", "e"),
    takes("jobs", "j"),
    flag("noconvert"),
    flag("pidformat", "i"),
    flag("verbose", "v"),
)
_USUAL = (
    "jobid,maxvmsize,maxvmsizenode,maxvmsizetask,avevmsize,maxrss,maxrssnode,maxrsstask,averss,maxpages,maxpagesnode,"
    "maxpagestask,avepages,mincpu,mincpunode,mincputask,avecpu,ntasks,avecpufreq,reqcpufreqmin,reqcpufreqmax,"
    "reqcpufreqgov,consumedenergy,maxdiskread,maxdiskreadnode,maxdiskreadtask,avediskread,maxdiskwrite,"
    "maxdiskwritenode,maxdiskwritetask,avediskwrite,"
) + ",".join(each.title for each in MEASURED if each.title.startswith("TRES"))
_OF_PIDS = "jobid,nodelist,pids"


class _Line(NamedTuple):
    """Of a step, as far as the nodes in `answers` have it."""

    step: wire.DbStep
    answers: Mapping[str, wire.StepStat]
    unit: str
    tres_names: Mapping[int, str] = dict(enumerate(STANDARD_TRES, 1))


COLUMNS = (
    Column("JobID", -12, lambda line: name_of(line.step.step_id)),
    Column("Nodelist", 20, lambda line: hostlist.fold(line.answers)),
    Column("NTasks", 8, lambda line: line.step.ntasks),
    Column("Pids", 20, lambda line: ",".join(str(pid) for its in line.answers.values() for pid in its.step_pids.pid)),
    Column("ConsumedEnergy", 14, lambda line: amount(line.step.stats.consumed_energy, "", line.unit)),
    Column("ConsumedEnergyRaw", 17, lambda line: line.step.stats.consumed_energy),
    *MEASURED,
    *SPEEDS,
    *(each._replace(width=12) if each.title.startswith("Ave") else each for each in disks(None)),
)


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Print a line for each step, with --pidformat for each of its nodes."""
    given, operands = parse("sstat", OPTIONS, argv)
    options = table.options_of(given)
    if name_lists.told([table.titles(COLUMNS)], options):
        return 0
    formats = [_OF_PIDS if name == "pidformat" else text for name, text in given if name in ("pidformat", "format")]
    try:
        columns = table.chosen(",".join(filter(None, formats)) or _USUAL, COLUMNS)
        words = [*(text for name, text in given if name == "jobs"), *operands]
        named = [selected(each) for text in words for each in parts(text)]
    except ValueError as error:
        raise CommandError(f"sstat: error: {error}") from error
    if not named:
        raise CommandError("sstat: error: specify the jobs or steps with -j JOB[.STEP]")
    table.show(columns, _lines(named, options, controller()), options)
    return 0


def _lines(named: list[wire.SelectedStep], options: dict[str, str | None], controller: Controller) -> Iterator[_Line]:
    unit = unit_named(None, converts="noconvert" not in options)
    for step, there in (each for one in named for each in _running(one, controller, is_all="allsteps" in options)):
        answers = _answers(step, there)
        for some in [{node: its} for node, its in answers.items()] if "pidformat" in options else [answers]:
            if some:
                yield _Line(_summed(step, list(some.values())), some, unit)


def _running(
    named: wire.SelectedStep, controller: Controller, *, is_all: bool
) -> list[tuple[wire.StepInfo, Controller]]:
    """The step that is named; of a job all, or the first of those that srun has begun. Each with its cluster."""
    job_id, number, part = named.step_id.job_id, named.step_id.step_id, named.step_id.step_het_comp
    try:
        job_id, controller = federation.runs(named, controller)
        request = wire.StepInfoRequest(step_id=step_id(job_id, number, part), show_flags=ShowFlag.ALL)
        steps = controller.fetch(wire.StepInfoResponse, MessageType.REQUEST_JOB_STEP_INFO, request).job_steps
    except Refused as error:
        if error.passes:
            raise CommandError(f"sstat: error: couldn't get steps for job {job_id}: {error}") from error
        _complain(f"couldn't get steps for job {job_id}")
        return []
    if not is_all or named.array_task_id != NO_VAL:  # one task has the array's id, which brings the steps of all
        own = [each for each in steps if each.step_id.job_id == job_id]
        steps = own if own or named.array_task_id != NO_VAL else steps
    if not steps:
        _complain(
            f"No steps running for job {job_id}"
            if number == NO_VAL
            else f"StepId={name_of(step_id(job_id, number, part))} not found running."
        )
    if not is_all and number == NO_VAL:
        steps = [each for each in steps if each.step_id.step_id < MAX_NORMAL_STEP][:1]
    return [(each, controller) for each in steps]


def _answers(step: wire.StepInfo, controller: Controller) -> dict[str, wire.StepStat]:
    """By node; one on which the step's tasks have ended has none."""
    asked = step_id(step.step_id.job_id, step.step_id.step_id, step.step_id.step_het_comp)
    answers = Nodes(controller, hostlist.expand(step.nodes)).ask_all(MessageType.REQUEST_JOB_STEP_STAT, asked)
    for node, answer in answers.items():
        if isinstance(answer, Refused) and answer.number != Errno.ESLURM_INVALID_JOB_ID:
            _complain(f"cannot get statistics for step {name_of(asked)} from node {node}: {answer}")
    return {node: answer for node, answer in answers.items() if isinstance(answer, wire.StepStat)}


def _summed(step: wire.StepInfo, answers: list[wire.StepStat]) -> wire.DbStep:
    tasks = sum(each.num_tasks for each in answers)
    used = measured.to_wire(sum((measured.from_wire(each.jobacct) for each in answers), NOTHING_USED))
    used.act_cpufreq = sum(each.jobacct.act_cpufreq for each in answers)
    return wire.DbStep(
        step_id=step.step_id,
        nodes=step.nodes,
        ntasks=tasks,
        req_cpufreq_min=step.cpu_freq_min,
        req_cpufreq_max=step.cpu_freq_max,
        req_cpufreq_gov=step.cpu_freq_gov,
        stats=measured.stats_of(used, tasks),
    )


def _complain(text: str) -> None:
    sys.stdout.flush()
    print(f"sstat: error: {text}", file=sys.stderr)
