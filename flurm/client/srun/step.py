"""From srun's options to a step: what the controller is asked for, and the wait until there is room in the job."""

from __future__ import annotations

import os
import re
import socket
import time
from collections.abc import Collection, Sequence

from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.job_fields.layout import NO_PACK, is_arbitrary
from flurm.client.sbatch.request import Options
from flurm.client.steps.allocation import AWAY_S, ENDING, cpus_of
from flurm.client.steps.asking import number
from flurm.client.steps.inbox import Inbox
from flurm.client.steps.names import step_id
from flurm.client.steps.voice import Voice
from protocol import messages as wire
from protocol.constants import NO_VAL, NO_VAL16, NO_VAL64, JobFlag, MessageType, StepFlag, TaskDistribution
from protocol.errno import Errno
from protocol.hostlist import difference, expand, fold

__all__ = ["create", "join", "request_for", "within"]

ASK_AGAIN_S = 60.0
_PASSING = (Errno.ESLURM_NODES_BUSY, Errno.ESLURM_PROLOG_RUNNING, Errno.ESLURM_DISABLED)
_FLAGS = {
    "overlap": StepFlag.OVERLAP_FORCE,
    "overcommit": StepFlag.OVERCOMMIT,
    "no_kill": StepFlag.NO_KILL,
    "interactive": StepFlag.INTERACTIVE,
}
_AS_THE_JOBS = (
    "name", "container", "submit_line", "network", "plane_size", "threads_per_core", "ntasks_per_core",
    "ntasks_per_tres", "cpu_freq_min", "cpu_freq_max", "cpu_freq_gov", "cpus_per_tres", "mem_per_tres", "tres_per_node",
    "tres_per_socket", "tres_per_task",
)  # fmt: skip
"""Fields that a step has under the same name as a job."""


def within(
    got: wire.Allocation,
    options: Options,
    typed: Collection[str],
    voice: Voice,
    *,
    is_part: bool = False,
    packs: bool = False,
) -> Options:
    """The options of a step in a job that is there: unless it is told, it has as many nodes as
    SLURM_JOB_NUM_NODES counts, which a script may lower, and without that all that it may have.

    Nodes that it names are among as many as the job's variables count. It has just those where there are no such
    variables, or where it `is_part` of a step whose other parts need nodes of the same job. `packs`: the site has
    CR_Pack_Nodes.
    """
    found = dict(options)
    if "interactive" in options:
        return found | {"nodes": "1", "ntasks": "1"}
    tasks, per_node = number(options, "ntasks", voice), number(options, "ntasks_per_node", voice)
    if "whole" in options and (other := next((name for name in ("exact", "exclusive") if name in options), None)):
        raise voice.failure(f"--whole and --{other} are mutually exclusive")
    allowed = len(difference(got.node_list, options.get("exclude"))) - (number(options, "relative", voice) or 0)
    if "nodes" not in typed:
        named, inherited = len(set(expand(options.get("nodelist")))), options.get("nodes") or ""
        counted = min(int(inherited), allowed) if inherited.isdecimal() and not is_part else 0
        nodes = max(named, counted) or max(1, allowed)
        is_packed = tasks and "nodelist" not in options and _is_packed(options, packs=packs and not is_part)
        found["nodes"] = f"{'1-' if is_packed and not per_node else ''}{min(nodes, tasks or nodes)}"
    elif not (tasks or is_part) and (ends := re.fullmatch(r"([0-9]{1,9})-([0-9]{1,9})", options["nodes"] or "")):
        fewest, most = map(int, ends.groups())
        found["nodes"] = str(max(fewest, min(most, allowed))) if fewest < most else options["nodes"]
    least = (found["nodes"] or "").partition("-")[0]
    if least.isdecimal() and int(least) > got.node_cnt:
        raise voice.failure(f"Only allocated {got.node_cnt} nodes asked for {least}")
    if tasks and per_node and least.isdecimal() and tasks > per_node * int(least):
        each = 0 if "overcommit" in options else number(options, "cpus_per_task", voice) or 0
        cannot_fit = tasks * each > sum(sorted(cpus_of(got), reverse=True)[: int(least)])
        if "ntasks" not in typed and "nodes" in typed and ("ntasks_per_node" in typed or cannot_fit):
            return found | {"ntasks": str(per_node * int(least))}  # the job's count gives way, as in 26.05
        voice.tell(
            f"Warning: can't honor --ntasks-per-node set to {per_node} which doesn't match the requested tasks {tasks} "
            f"with the number of requested nodes {least}. Ignoring --ntasks-per-node."
        )
        del found["ntasks_per_node"]
    if is_arbitrary(options):
        del found["nodes"]
        if "ntasks" not in typed:  # the job's count of tasks gives way to the list
            found.pop("ntasks", None)
    return found


def _is_packed(options: Options, *, packs: bool) -> bool:
    """Whether it fills one node before the next. A site's habit holds only for tasks that are dealt in blocks."""
    how, _, packing = (options.get("distribution") or "").lower().partition(",")
    return packing == "pack" or (packs and not packing and how.partition(":")[0] in ("", "*", "block"))


def _uncounted_tasks(got: wire.Allocation, nodes: int, options: Options, voice: Voice) -> int:
    """One for each node; with -c as many as the nodes have room for, in a job that is there, has whole nodes, or
    asks by --mincpus for more than a task needs."""
    each = number(options, "cpus_per_task", voice)
    is_whole = "exclusive" in options and not options["exclusive"]
    if not (each and ("jobid" in options or is_whole or (number(options, "mincpus", voice) or 0) > each)):
        return nodes
    named, excluded = (set(expand(options.get(name))) for name in ("nodelist", "exclude"))
    pairs = [*zip(expand(got.node_list), cpus_of(got), strict=False)][number(options, "relative", voice) or 0 :]
    pairs = sorted((pair for pair in pairs if pair[0] not in excluded), key=lambda pair: pair[0] not in named)
    return max(nodes, sum(max(1, cpus // each) for _, cpus in pairs[:nodes]))


def request_for(
    job: wire.JobDescription, got: wire.Allocation, options: Options, voice: Voice
) -> wire.StepCreateRequest:
    """The step that has what `job` describes; of a job that was made for it, all nodes."""
    is_alone = "jobid" not in options
    nodes = got.node_cnt if is_alone else len(set(expand(job.req_nodes))) if is_arbitrary(options) else job.min_nodes
    per_node, relative = number(options, "ntasks_per_node", voice), number(options, "relative", voice)
    tasks = job.num_tasks
    if tasks == NO_VAL:
        tasks = nodes * per_node if per_node else _uncounted_tasks(got, nodes, options, voice)
    elif options.get("gpus_per_task") and not (is_alone or per_node or job.bitflags & JobFlag.NTASKS_SET):
        tasks = min(tasks, _uncounted_tasks(got, nodes, options, voice))  # cards count a job's tasks, not a step's
    asked = wire.StepCreateRequest(
        step_id=step_id(got.job_id), array_task_id=NO_VAL, user_id=os.getuid(), min_nodes=nodes, max_nodes=nodes,
        num_tasks=tasks,
        cpu_count=0 if "overcommit" in options else tasks * (number(options, "cpus_per_task", voice) or 1),
        pn_min_memory=0 if job.pn_min_memory == NO_VAL64 else job.pn_min_memory, task_dist=job.task_dist,
        relative=NO_VAL16 if relative is None else relative, resv_port_cnt=NO_VAL16, flags=_flags(options),
        host=socket.gethostname(), srun_pid=os.getpid(), tres_per_step=job.tres_per_job, node_list=job.req_nodes,
        **{name: getattr(job, name) for name in _AS_THE_JOBS},
    )  # fmt: skip
    if not is_alone:
        asked.max_nodes = nodes if job.max_nodes == NO_VAL else min(job.max_nodes, got.node_cnt)
        asked.time_limit = 0 if job.time_limit == NO_VAL else job.time_limit
        asked.exc_nodes, asked.features = job.exc_nodes, job.features
        if (options.get("gres") or "").lower() == "none":  # a step that says nothing has all of its job's
            asked.tres_per_node, asked.tres_per_step, asked.tres_per_task = "none", None, None
        elif options.get("gres") == "":
            asked.tres_per_node = asked.tres_per_node or "gres:"  # a list without an item
    if asked.task_dist == TaskDistribution.UNKNOWN:
        _distribute(asked, per_node)
    return asked


def _distribute(asked: wire.StepCreateRequest, per_node: int | None) -> None:
    """Where nobody has said how. Tasks that leave the nodes short of `per_node` are spread evenly, also at a site that
    packs them: there a node might get more."""
    if asked.num_tasks <= asked.min_nodes:
        asked.task_dist = int(TaskDistribution.CYCLIC)
    elif per_node and asked.num_tasks > (per_node - 1) * asked.min_nodes:
        asked.task_dist, asked.plane_size = int(TaskDistribution.PLANE), per_node
    else:
        asked.task_dist = TaskDistribution.BLOCK | (NO_PACK if per_node else 0)


def _flags(options: Options) -> int:
    shares_job = "jobid" in options
    is_exact = "exact" in options or ("cpus_per_task" in options and "overcommit" not in options)
    is_exact |= bool(options.get("cpus_per_gpu")) and _asks_for_cards(options) and "whole" not in options
    flags = sum(int(flag) for name, flag in _FLAGS.items() if name in options)
    flags |= StepFlag.EXCLUSIVE if shares_job and "overlap" not in options else 0
    return int(flags | (0 if is_exact or (shares_job and "exclusive" in options) else StepFlag.WHOLE))


def _asks_for_cards(options: Options) -> bool:
    gres = (options.get("gres") or "").lower()
    is_counted = any(map(options.get, ("gpus", "gpus_per_node", "gpus_per_socket", "gpus_per_task")))
    return gres != "none" and (is_counted or "gpu" in re.split("[,:/]", gres))


def join(asked: Sequence[wire.StepCreateRequest], made: Sequence[wire.StepCreateResponse]) -> wire.StepCreateRequest:
    """The request for the next part of a step, of which some are `made`: it has their number. Parts that share a job
    are told apart by their place, and keep off each other's nodes."""
    request = asked[len(made)]
    if made:
        request.step_id.step_id = made[0].job_step_id
    if asked[1:] and asked[0].step_id.job_id == asked[1].step_id.job_id:
        request.step_id.step_het_comp, request.step_het_comp_cnt = len(made), len(asked)
        taken = (*(each.step_layout.node_list for each in made), *(each.node_list for each in asked[len(made) + 1 :]))
        request.exc_nodes = fold({name: None for each in (request.exc_nodes, *taken) for name in expand(each)}) or None
    return request


def create(
    asked: wire.StepCreateRequest,
    version: int,
    controller: Controller,
    inbox: Inbox,
    voice: Voice,
    patience_s: int | None,
) -> wire.StepCreateResponse:
    """Ask for the step, again and again while its job has no room, for so long at most. Raises CommandError."""
    job_id, until_s, has_waited = asked.step_id.job_id, time.monotonic() + (patience_s or float("inf")), False
    asked.port, asked.immediate = inbox.port, int(patience_s == 1)
    back_s, was_busy = time.monotonic() + AWAY_S, False
    while True:
        try:
            made = controller.fetch(wire.StepCreateResponse, MessageType.REQUEST_JOB_STEP_CREATE, asked, version)
        except Refused as error:
            was_busy = was_busy or error.number in _PASSING
            is_away = error.passes and (was_busy or (not error.may_be_done and time.monotonic() < back_s))
            may_come = error.number in _PASSING or is_away
            if not may_come or asked.immediate or time.monotonic() >= until_s:
                raise voice.failure(f"Unable to create step for job {job_id}: {error}") from error
            voice.tell(None if has_waited else f"Job {job_id} step creation temporarily disabled, retrying ({error})")
        else:
            voice.tell(f"Step created for job {job_id}" if has_waited else None)
            return made
        has_waited = True
        if (heard := inbox.next(min(until_s, time.monotonic() + (ASK_AGAIN_S if was_busy else 1)))) in ENDING:
            raise CommandError(f"srun: Cancelled pending job step with signal {int(heard)}", 128 + heard)
