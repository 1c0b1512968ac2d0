"""An allocation from its request to its end, and the variables that tell of it."""

from __future__ import annotations

import contextlib
import signal
import time
from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from flurm.client import busy, clusters, federation
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.steps import x11
from flurm.client.steps.inbox import Inbox
from flurm.client.steps.voice import Voice
from flurm.core.records.case import lowered
from flurm.node.environment import compress_counts, expand_counts
from protocol import messages as wire
from protocol.constants import MEM_PER_CPU, NO_VAL, MessageType, ReadyBit, ShowFlag
from protocol.errno import Errno, errno_text

__all__ = [
    "AWAY_S",
    "ENDING",
    "await_nodes",
    "confirm",
    "cpus_of",
    "give_back",
    "look_up",
    "obtain",
    "parts_of",
    "variables_of",
]

ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
LOOK_AGAIN_S = 10.0
"""Whoever waits is called; he asks as well, since a call may be lost."""
AWAY_S = 60.0
"""So long whoever has a job waits for controllers that are away: they may be restarting."""
_READY = ReadyBit.JOB_STATE | ReadyBit.NODE_STATE | ReadyBit.PROLOG_STATE


def obtain(
    jobs: Sequence[wire.JobDescription],
    controller: Controller,
    inbox: Inbox,
    voice: Voice,
    patience_s: int | None,
    waits: Callable[[int], None],
) -> list[wire.Allocation]:
    """Ask for a job of these parts and wait until it is granted, for so long at most; `waits` is told its id where it
    has to.

    Raises Refused, and CommandError at a signal: then there is no job any more.
    """
    inbox.catch(*ENDING)
    inbox.display = next((partial(x11.connect, job) for job in jobs if job.x11), None)
    own = {"alloc_resp_port": inbox.port, "origin_cluster": lowered(controller.config.cluster_name)}
    asked = [msgspec.structs.replace(job, environment=[], immediate=int(patience_s == 1), **own) for job in jobs]
    got = busy.insisting(
        partial(_ask_for, asked, controller),
        voice.complain,
        0 if patience_s == 1 else min(patience_s or busy.PATIENCE_S, busy.PATIENCE_S),
        partial(_pause, inbox),
    )
    voice.tell(got.job_submit_user_msg)
    try:
        if not got.node_list:
            voice.tell(errno_text(got.error_code) if got.error_code else None)
            waits(got.job_id)
            voice.tell(f"job {got.job_id} queued and waiting for resources")
            got = _granted(got.job_id, controller, inbox, voice, time.monotonic() + (patience_s or float("inf")))
            voice.tell(f"job {got.job_id} has been allocated resources")
        _follow(got, controller)
        return parts_of(got.job_id, controller) if jobs[1:] else [got]
    except (Refused, CommandError):
        give_back(got.job_id, NO_VAL, controller, voice)
        raise


def await_nodes(
    parts: Sequence[wire.Allocation], controller: Controller, inbox: Inbox, voice: Voice, tell: Callable[[str], None]
) -> None:
    """Wait until the nodes of a job that was granted have booted and run their prolog. Raises as `obtain` does.

    Programs read from what goes to `tell` which nodes they have, and wait for it.
    """
    job_id, has_waited = parts[0].job_id, False
    try:
        while not all(_is_ready(each.job_id, controller) for each in parts):
            if not has_waited:
                tell("Waiting for resource configuration")
            has_waited = True
            _wait(job_id, inbox, voice, time.monotonic() + 0.2)
    except (Refused, CommandError):
        give_back(job_id, NO_VAL, controller, voice)
        raise
    for each in parts:
        tell(f"Nodes {each.node_list} are ready for job")


def look_up(job_id: int, controller: Controller) -> wire.Allocation:
    """What a running job has; `controller` is then that of the cluster where it runs. Raises Refused."""
    asked = wire.AllocationInfoRequest(job_id, req_cluster=lowered(controller.config.cluster_name))
    return _follow(controller.fetch(wire.Allocation, MessageType.REQUEST_JOB_ALLOCATION_INFO, asked), controller)


def parts_of(job_id: int, controller: Controller) -> list[wire.Allocation]:
    """What each part of a running job has, whichever is named; a plain job is one part. Raises Refused."""
    asked = wire.AllocationInfoRequest(job_id, req_cluster=lowered(controller.config.cluster_name))
    try:
        return controller.fetch(wire.AllocationList, MessageType.REQUEST_HET_JOB_ALLOC_INFO, asked).msg
    except Refused as error:
        if error.number != Errno.ESLURM_NOT_HET_JOB_LEADER:  # a controller wants to be asked for the first
            raise
    asked.job_id = federation.job(job_id, controller, ShowFlag.ALL)[0].het_job_id
    return controller.fetch(wire.AllocationList, MessageType.REQUEST_HET_JOB_ALLOC_INFO, asked).msg


def confirm(job_id: int, controller: Controller, voice: Voice) -> wire.Allocation:
    """As `look_up`; controllers that are away are waited for, or the job would fail for it."""
    until_s, has_waited = time.monotonic() + AWAY_S, False
    while True:
        try:
            return look_up(job_id, controller)
        except Refused as error:
            if not error.passes or time.monotonic() >= until_s:
                raise
            voice.tell(
                None if has_waited else f"The allocation of job {job_id} cannot be confirmed yet, retrying ({error})"
            )
        has_waited = True
        time.sleep(1)


def give_back(job_id: int, wait_status: int, controller: Controller, voice: Voice) -> None:
    """End a job as its command has ended, NO_VAL where there was none; a controller that is away is waited for."""
    until_s = time.monotonic() + AWAY_S
    while time.monotonic() < until_s:
        try:
            controller.ask(
                MessageType.REQUEST_COMPLETE_JOB_ALLOCATION, wire.AllocationComplete(job_id=job_id, job_rc=wait_status)
            )
        except Refused as error:
            if error.passes:
                time.sleep(1)
                continue
        return
    voice.complain(f"Unable to clean up job allocation {job_id}: no controller is responding")


def cpus_of(got: wire.Allocation) -> list[int]:
    """How many CPUs it has on each node."""
    return expand_counts(got.cpus_per_node, got.cpu_count_reps)


def variables_of(got: wire.Allocation, controller: Controller) -> dict[str, str]:
    """What programs in it are told."""
    memory = "MEM_PER_CPU" if got.pn_min_memory & MEM_PER_CPU else "MEM_PER_NODE"
    told = {
        "JOB_ID": got.job_id, "JOBID": got.job_id, "JOB_NODELIST": got.node_list, "NODELIST": got.node_list,
        "JOB_NUM_NODES": got.node_cnt, "NNODES": got.node_cnt, "JOB_CPUS_PER_NODE": compress_counts(cpus_of(got)),
        "JOB_PARTITION": got.partition, "JOB_ACCOUNT": got.account, "JOB_QOS": got.qos,
        "JOB_RESERVATION": got.resv_name, "CLUSTER_NAME": controller.cluster, "CONF": controller.config.slurm_conf,
        memory: got.pn_min_memory & ~MEM_PER_CPU,
    }  # fmt: skip
    if controller.is_remote:
        told["WORKING_CLUSTER"] = clusters.working_cluster(controller)
    given = dict(each.split("=", 1) for each in got.environment if each and "=" in each)
    return given | {f"SLURM_{name}": str(value) for name, value in told.items() if value}


def _ask_for(jobs: list[wire.JobDescription], controller: Controller) -> wire.Allocation:
    """What the first part has got."""
    if len(jobs) == 1:
        return controller.fetch(wire.Allocation, MessageType.REQUEST_RESOURCE_ALLOCATION, jobs[0])
    asked = wire.JobDescriptionList(jobs)
    return controller.fetch(wire.AllocationList, MessageType.REQUEST_HET_JOB_ALLOCATION, asked).msg[0]


def _follow(got: wire.Allocation, controller: Controller) -> wire.Allocation:
    """A job of a federation may have started on a sibling."""
    if got.has_working_cluster_rec:
        controller.turn_to(got.working_cluster_rec)
    return got


def _granted(job_id: int, controller: Controller, inbox: Inbox, voice: Voice, until_s: float) -> wire.Allocation:
    while time.monotonic() < until_s:
        heard = _wait(job_id, inbox, voice, min(until_s, time.monotonic() + LOOK_AGAIN_S))
        if isinstance(heard, wire.Allocation) and heard.job_id == job_id:
            return heard
        try:
            return look_up(job_id, controller)
        except Refused as error:
            if not (error.passes or error.number == Errno.ESLURM_JOB_PENDING):
                raise
    raise Refused(Errno.ESLURM_NODES_BUSY)


def _is_ready(job_id: int, controller: Controller) -> bool:
    """Raises Refused where it never will be."""
    with contextlib.suppress(Refused):
        if (
            controller.fetch(
                wire.ReturnCode, MessageType.REQUEST_JOB_READY, wire.JobIdRequest(job_id=job_id)
            ).return_code
            & _READY
            == _READY
        ):
            return True
    try:
        look_up(job_id, controller)
    except Refused as error:
        if not (error.passes or error.number == Errno.ESLURM_JOB_PENDING):  # as one that follows may still say
            raise
    return False


def _pause(inbox: Inbox, pause_s: float) -> None:
    """While there is no job yet; a signal ends the command."""
    if (heard := inbox.next(time.monotonic() + pause_s)) in ENDING:
        raise CommandError("", 128 + heard)


def _wait(job_id: int, inbox: Inbox, voice: Voice, until_s: float) -> object:
    """What comes next, unless it ends the wait."""
    heard = inbox.next(until_s)
    if heard in ENDING:
        voice.tell(f"Job allocation {job_id} has been revoked")
        raise CommandError("", 128 + heard)
    if isinstance(heard, wire.StepId) and heard.job_id == job_id:
        voice.tell("Job has been cancelled")
        raise Refused(Errno.ESLURM_ALREADY_DONE)
    return heard
