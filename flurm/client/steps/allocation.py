"""Requesting, waiting for and releasing an allocation, and the variables that describe it."""

import contextlib
import signal
import time
from collections.abc import Callable, Sequence
from functools import partial

import msgspec

import protocol.messages.interactive as wire
from flurm.client import cluster_selection, federation, submit_retry
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.steps import x11
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.inbox import Inbox
from flurm.core.records.name_case import ascii_lower
from flurm.slurm.launch.environment import compress_counts, expand_counts
from protocol.constants import MEM_PER_CPU, NO_VAL, MessageType, ReadyBit, ShowFlag
from protocol.errno import Errno, errno_text
from protocol.tls_streams import with_pin

TERMINATING_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
POLL_INTERVAL_S = 10.0
"""The controller calls back when a job starts. The client also polls, because a callback may be lost."""
OUTAGE_TIMEOUT_S = 60.0
"""How long a client with a job waits for unreachable controllers, which may be restarting."""
_READY = ReadyBit.JOB_STATE | ReadyBit.NODE_STATE | ReadyBit.PROLOG_STATE


def allocate(
    jobs: Sequence[wire.JobDescription],
    controller: ControllerClient,
    inbox: Inbox,
    log: CommandLog,
    timeout_s: int | None,
    on_queued: Callable[[int], None],
) -> list[wire.Allocation]:
    """Request a job with these components and wait up to `timeout_s` for it to be granted.

    `on_queued` receives the job ID if the job has to wait. Raises RpcError, or CommandError on a signal, after
    releasing the job.
    """
    inbox.catch_signals(*TERMINATING_SIGNALS)
    inbox.connect_display = next((partial(x11.connect, job) for job in jobs if job.x11), None)
    callback_fields = {"alloc_resp_port": inbox.port, "origin_cluster": ascii_lower(controller.config.cluster_name)}
    callback_fields["resp_host"] = with_pin(None, inbox.pin)
    requests = [
        msgspec.structs.replace(job, environment=[], immediate=int(timeout_s == 1), **callback_fields) for job in jobs
    ]
    alloc = submit_retry.retry_while_busy(
        partial(_request_allocation, requests, controller),
        log.error,
        0 if timeout_s == 1 else min(timeout_s or submit_retry.TIMEOUT_S, submit_retry.TIMEOUT_S),
        partial(_sleep_interruptibly, inbox),
    )
    log.info(alloc.job_submit_user_msg)
    try:
        if not alloc.node_list:
            log.info(errno_text(alloc.error_code) if alloc.error_code else None)
            on_queued(alloc.job_id)
            log.info(f"job {alloc.job_id} queued and waiting for resources")
            alloc = _wait_until_granted(
                alloc.job_id, controller, inbox, log, time.monotonic() + (timeout_s or float("inf"))
            )
            log.info(f"job {alloc.job_id} has been allocated resources")
        _switch_to_working_cluster(alloc, controller)
        return fetch_components(alloc.job_id, controller) if jobs[1:] else [alloc]
    except RpcError, CommandError:
        release(alloc.job_id, NO_VAL, controller, log)
        raise


def await_nodes(
    allocs: Sequence[wire.Allocation],
    controller: ControllerClient,
    inbox: Inbox,
    log: CommandLog,
    report: Callable[[str], None],
) -> None:
    """Wait until the allocated nodes have booted and run their prolog.

    Other programs wait for the messages passed to `report` and parse the node list from them. Raises RpcError, or
    CommandError on a signal, after releasing the job.
    """
    job_id, has_waited = allocs[0].job_id, False
    try:
        while not all(_is_ready(alloc.job_id, controller) for alloc in allocs):
            if not has_waited:
                report("Waiting for resource configuration")
            has_waited = True
            _next_event(job_id, inbox, log, time.monotonic() + 0.2)
    except RpcError, CommandError:
        release(job_id, NO_VAL, controller, log)
        raise
    for alloc in allocs:
        report(f"Nodes {alloc.node_list} are ready for job")


def fetch_allocation(job_id: int, controller: ControllerClient) -> wire.Allocation:
    """Fetch a running job's allocation and switch `controller` to its cluster. Raises RpcError."""
    request = wire.AllocationInfoRequest(job_id, req_cluster=ascii_lower(controller.config.cluster_name))
    return _switch_to_working_cluster(
        controller.fetch(wire.Allocation, MessageType.REQUEST_JOB_ALLOCATION_INFO, request), controller
    )


def fetch_components(job_id: int, controller: ControllerClient) -> list[wire.Allocation]:
    """Fetch the allocations of all components of a running job, given any component's ID.

    An ordinary job has one component. Raises RpcError.
    """
    request = wire.AllocationInfoRequest(job_id, req_cluster=ascii_lower(controller.config.cluster_name))
    try:
        return controller.fetch(wire.AllocationList, MessageType.REQUEST_HET_JOB_ALLOC_INFO, request).msg
    except RpcError as error:
        if error.number != Errno.ESLURM_NOT_HET_JOB_LEADER:  # The controller accepts only the hetjob leader's ID.
            raise
    request.job_id = federation.fetch_federated_job(job_id, controller, ShowFlag.ALL)[0].het_job_id
    return controller.fetch(wire.AllocationList, MessageType.REQUEST_HET_JOB_ALLOC_INFO, request).msg


def confirm_allocation(job_id: int, controller: ControllerClient, log: CommandLog) -> wire.Allocation:
    """Fetch a job's allocation, retrying through a controller outage so that the job does not fail."""
    deadline_s, has_waited = time.monotonic() + OUTAGE_TIMEOUT_S, False
    while True:
        try:
            return fetch_allocation(job_id, controller)
        except RpcError as error:
            if not error.is_transient or time.monotonic() >= deadline_s:
                raise
            log.info(
                None if has_waited else f"The allocation of job {job_id} cannot be confirmed yet, retrying ({error})"
            )
        has_waited = True
        time.sleep(1)


def release(job_id: int, wait_status: int, controller: ControllerClient, log: CommandLog) -> None:
    """Complete a job with its command's wait status, or NO_VAL if none, retrying through an outage."""
    deadline_s = time.monotonic() + OUTAGE_TIMEOUT_S
    while time.monotonic() < deadline_s:
        try:
            controller.request(
                MessageType.REQUEST_COMPLETE_JOB_ALLOCATION, wire.AllocationComplete(job_id=job_id, job_rc=wait_status)
            )
        except RpcError as error:
            if error.is_transient:
                time.sleep(1)
                continue
        return
    log.error(f"Unable to clean up job allocation {job_id}: no controller is responding")


def cpus_per_node(alloc: wire.Allocation) -> list[int]:
    """Return the number of allocated CPUs on each node."""
    return expand_counts(alloc.cpus_per_node, alloc.cpu_count_reps)


def allocation_env(alloc: wire.Allocation, controller: ControllerClient) -> dict[str, str]:
    """Return the environment variables that describe an allocation."""
    memory = "MEM_PER_CPU" if alloc.pn_min_memory & MEM_PER_CPU else "MEM_PER_NODE"
    values = {
        "JOB_ID": alloc.job_id,
        "JOBID": alloc.job_id,
        "JOB_NODELIST": alloc.node_list,
        "NODELIST": alloc.node_list,
        "JOB_NUM_NODES": alloc.node_cnt,
        "NNODES": alloc.node_cnt,
        "JOB_CPUS_PER_NODE": compress_counts(cpus_per_node(alloc)),
        "JOB_PARTITION": alloc.partition,
        "JOB_ACCOUNT": alloc.account,
        "JOB_QOS": alloc.qos,
        "JOB_RESERVATION": alloc.resv_name,
        "JOB_SEGMENT_SIZE": alloc.segment_size,
        "CLUSTER_NAME": controller.cluster,
        "CONF": controller.config.slurm_conf,
        memory: alloc.pn_min_memory & ~MEM_PER_CPU,
    }
    if controller.is_remote:
        values["WORKING_CLUSTER"] = cluster_selection.format_working_cluster(controller)
    controller_env = dict(entry.split("=", 1) for entry in alloc.environment if entry and "=" in entry)
    return {f"SLURM_{name}": str(value) for name, value in values.items() if value} | controller_env


def _request_allocation(jobs: list[wire.JobDescription], controller: ControllerClient) -> wire.Allocation:
    """Send the allocation request and return the response for the first component."""
    if len(jobs) == 1:
        return controller.fetch(wire.Allocation, MessageType.REQUEST_RESOURCE_ALLOCATION, jobs[0])
    request = wire.JobDescriptionList(jobs)
    return controller.fetch(wire.AllocationList, MessageType.REQUEST_HET_JOB_ALLOCATION, request).msg[0]


def _switch_to_working_cluster(alloc: wire.Allocation, controller: ControllerClient) -> wire.Allocation:
    """Switch `controller` to the sibling on which a federated job started, if any, and return `alloc`."""
    if alloc.has_working_cluster_rec:
        controller.switch_cluster(alloc.working_cluster_rec)
    return alloc


def _wait_until_granted(
    job_id: int, controller: ControllerClient, inbox: Inbox, log: CommandLog, deadline_s: float
) -> wire.Allocation:
    """Wait for a pending job's allocation, through the controller's callback or by polling.

    Raises RpcError if the job is cancelled or the monotonic `deadline_s` passes (ESLURM_NODES_BUSY), and CommandError
    on a terminating signal.
    """
    while time.monotonic() < deadline_s:
        event = _next_event(job_id, inbox, log, min(deadline_s, time.monotonic() + POLL_INTERVAL_S))
        if isinstance(event, wire.Allocation) and event.job_id == job_id:
            return event
        try:
            return fetch_allocation(job_id, controller)
        except RpcError as error:
            if not (error.is_transient or error.number == Errno.ESLURM_JOB_PENDING):
                raise
    raise RpcError(Errno.ESLURM_NODES_BUSY)


def _is_ready(job_id: int, controller: ControllerClient) -> bool:
    """Return whether the job's nodes are ready. Raises RpcError if they never will be."""
    with contextlib.suppress(RpcError):
        if (
            controller.fetch(
                wire.ReturnCode, MessageType.REQUEST_JOB_READY, wire.JobIdRequest(job_id=job_id)
            ).return_code
            & _READY
            == _READY
        ):
            return True
    try:
        fetch_allocation(job_id, controller)
    except RpcError as error:
        # A follower may still report the job as pending.
        if not (error.is_transient or error.number == Errno.ESLURM_JOB_PENDING):
            raise
    return False


def _sleep_interruptibly(inbox: Inbox, delay_s: float) -> None:
    """Sleep between submission attempts. Raises CommandError on a terminating signal."""
    if (event := inbox.next_event(time.monotonic() + delay_s)) in TERMINATING_SIGNALS:
        raise CommandError("", 128 + event)


def _next_event(job_id: int, inbox: Inbox, log: CommandLog, deadline_s: float) -> object:
    """Return the next message or signal while waiting for a job to start, or None at the deadline.

    Raises CommandError on a terminating signal, and RpcError if the job has been cancelled.
    """
    event = inbox.next_event(deadline_s)
    if event in TERMINATING_SIGNALS:
        log.info(f"Job allocation {job_id} has been revoked")
        raise CommandError("", 128 + event)
    if isinstance(event, wire.StepId) and event.job_id == job_id:
        log.info("Job has been cancelled")
        raise RpcError(Errno.ESLURM_ALREADY_DONE)
    return event
