"""What a node daemon does with each request, and who may make it: one row per message in `SERVED`.

`refused` looks at the rights, `answer` serves what was not refused. The function of a row gets the exchange and the
daemon's environment and returns a `Response`, or None where Slurm closes the connection without a word.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import NamedTuple

import msgspec
import structlog

from actors.node_daemon import attaching, bcast, displays, job_output, mpi, registration, srun_launch, usage, whose
from actors.node_daemon import messages as m
from actors.node_daemon.controllers import return_code
from actors.node_daemon.environment import NodeSystem
from actors.node_daemon.exchange import CALL_TIMEOUT_S, Exchange, Later, Response, code
from actors.node_daemon.registrar import REGISTER
from actors.node_daemon.rights import Who, refusal
from actors.node_daemon.settings import VERSIONS, Settings
from flurm.accounting.registry import shown
from flurm.core.records.registry import FIRST, STANDARD_TRES
from flurm.net import rpc
from flurm.node import from_wire, inventory
from flurm.node.cards.granted import CardsDiffer, sight_of
from flurm.node.extern_plan import ExternSpec, extern_spec
from flurm.node.programs import JobFacts, epilog_environment, prolog_environment
from flurm.node.spank import wishes
from flurm.node.spec import EXTERN_STEP, SignalTarget
from protocol.auth import CredentialError, ForgedCredential, MalformedCredential, TokenKey
from protocol.constants import BATCH_STEP, JOB_STATE_BASE, NO_VAL, JobState, KillFlag, MessageType, Signal
from protocol.credential import open_launch_credential
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.hostlist import expand
from protocol.job_output import OutputPiece
from protocol.messages import Allocation, AllocationInfoRequest
from protocol.messages.common import StepId
from protocol.messages.credentials import CredentialBody, LaunchCredential
from protocol.messages.job_control import JobNotify
from protocol.messages.launch import BatchLaunch, ForwardData, KillJob, PrologLaunch, SignalTasks, SuspendStep
from protocol.messages.nodes import RebootRequest
from protocol.messages.steps import StepPids, StepStat
from protocol.nothing_left import ENDS_AT_ONCE

RESUME = 1
LONGEST_NOTICE = 1 << 14
"""Characters of a message to a job; the rest is left out."""
REASONS: dict[int, str] = {
    MessageType.REQUEST_KILL_TIMELIMIT: "DUE TO TIME LIMIT",
    MessageType.REQUEST_KILL_PREEMPTED: "DUE TO PREEMPTION",
}
STATE_REASONS: dict[int, str] = {
    JobState.PENDING: "DUE TO JOB REQUEUE",
    JobState.TIMEOUT: "DUE TO TIME LIMIT",
    JobState.NODE_FAIL: "DUE TO NODE FAILURE, SEE SLURMCTLD LOG FOR DETAILS",
    JobState.PREEMPTED: "DUE TO PREEMPTION",
}
"""What a job's output says about its end, by the state that the controller has given it."""

log = structlog.get_logger(__name__)


def refused(exchange: Exchange, system: NodeSystem) -> Response | None:
    """The answer to a request that is not served, None where it is. Raises OtpError as `answer`."""
    msg_type, uid = exchange.frame.msg_type, exchange.identity.uid
    row = SERVED.get(msg_type)
    if row is None:
        return code(Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET)
    settings = system.env.settings
    owner = HOLDERS.get(msg_type, _owner_of_job)
    number = refusal(row.who, uid, settings.trusted_uids, lambda: owner(exchange, system))
    if number is None:
        return None
    log.warning("request refused", message=msg_type, uid=uid, reason=number.name)
    return row.refuse(number, system)


def answer(exchange: Exchange, system: NodeSystem) -> Response | Later | None:
    """Serve a request that is not refused. Raises OtpError where the process that would do it is not there."""
    row = SERVED[exchange.frame.msg_type]
    if row.who is Who.CONTROLLER:
        system.env.controllers.heard()
    return row.serve(exchange, system)


def _owner_of_job(exchange: Exchange, system: NodeSystem) -> int | None:
    """Whose job a request is about: it names the job's step, or is nothing but its name."""
    record = exchange.record
    step: StepId
    if isinstance(record, ForwardData):
        if piece := OutputPiece.at(record.address):
            return job_output.owner(piece, system)
        step = mpi.step_of(exchange, system)
    else:
        step = record if isinstance(record, StepId) else record.step_id
    owner: int | None = system.call(m.STEPS, m.OwnerOf(step.job_id), CALL_TIMEOUT_S)
    return owner


def _ping(exchange: Exchange, system: NodeSystem) -> Response:
    return Response(MessageType.RESPONSE_PING_SLURMD, registration.ping(system.env.settings))


def _register(exchange: Exchange, system: NodeSystem) -> Response:
    """The controller wants to know: tell it in a message of its own, after this answer."""
    system.cast(m.REGISTRAR, REGISTER)
    return _ping(exchange, system)


def _nothing_to_do(exchange: Exchange, system: NodeSystem) -> Response:
    return code(0)


def _launch_prolog(exchange: Exchange, system: NodeSystem) -> Response:
    record: PrologLaunch = exchange.record
    settings = system.env.settings
    credential = _proven(record.slurm_cred, record.job_id, exchange, exchange.frame.version, system)
    if credential is None:
        return code(Errno.ESLURMD_INVALID_JOB_CREDENTIAL)
    job_id = credential.step_id.job_id
    facts = from_wire.job_facts(
        credential, work_dir=record.work_dir, cards=settings.equipment.cards, node=settings.node_name,
        control=record.spank_job_env,
    )  # fmt: skip
    allocated_s = credential.ctime or int(time.time())
    if displays.is_wanted(record.x11, credential.job_hostlist, settings.node_name):
        system.env.displays.open(job_id, facts.uid, record)
    extern = _extern_step(credential, system)
    request = m.Prepare(job_id, facts.restart_count, facts.uid, _prolog(facts, settings), allocated_s, extern)
    if number := system.call(m.STEPS, request, CALL_TIMEOUT_S):
        system.env.displays.close(job_id)
    return code(number)


def _extern_step(credential: CredentialBody, system: NodeSystem) -> ExternSpec | None:
    """The job's, where the site wants one."""
    env, hosts = system.env, expand(credential.job_hostlist or "")
    if not env.settings.has_extern_steps or env.settings.node_name not in hosts:
        return None
    try:
        spec = extern_spec(credential, hosts.index(env.settings.node_name), env.core_cpus, env.settings.equipment)
    except CardsDiffer as error:
        log.error("no extern step", job=credential.step_id.job_id, reason=str(error))
        return None
    return msgspec.structs.replace(spec, display=env.displays.of(spec.job_id, waits=False))


def _prolog(facts: JobFacts, settings: Settings) -> dict[str, str]:
    return prolog_environment(facts, settings.node_name, settings.cluster_name, settings.programs.slurm_conf)


def _launch_batch(exchange: Exchange, system: NodeSystem) -> Response:
    record: BatchLaunch = exchange.record
    settings = system.env.settings
    credential = _proven(record.cred, record.job_id, exchange, record.cred_version or exchange.frame.version, system)
    if credential is None:
        return code(Errno.ESLURMD_INVALID_JOB_CREDENTIAL)
    record.cred = LaunchCredential(credential=credential)
    job_id = credential.step_id.job_id
    hosts = expand(record.nodes or credential.job_hostlist or settings.node_name)
    if settings.node_name not in hosts:
        log.error("launch credential is not for this node", job=job_id, nodes=record.nodes)
        return code(Errno.ESLURMD_INVALID_JOB_CREDENTIAL)
    if from_wire.contradicts_credential(record, exchange.frame.version):
        log.error("launch credential is not for this user and group", job=job_id, uid=record.uid, gid=record.gid)
        return code(Errno.ESLURMD_INVALID_JOB_CREDENTIAL)
    spec = from_wire.launch_spec(
        record,
        cluster_name=settings.cluster_name,
        node_index=hosts.index(settings.node_name),
        core_cpus=system.env.core_cpus,
    )
    try:
        spec = msgspec.structs.replace(spec, sight=sight_of(settings.equipment, credential.job_gres_list, spec.node_id))
    except CardsDiffer as error:
        log.error("launch refused", job=job_id, reason=str(error))
        return code(Errno.ESLURM_INVALID_GRES)
    allocated_s = credential.ctime or int(time.time())
    facts = from_wire.job_facts(
        credential, work_dir=record.work_dir, cards=settings.equipment.cards, node=settings.node_name,
        control=record.spank_job_env,
    )  # fmt: skip
    if stack := settings.programs.spank:
        spec = msgspec.structs.replace(spec, spank=wishes.of_batch(stack, spec, credential))
    request = m.Launch(spec, allocated_s, _prolog(facts, settings), ends_at_once=record.profile == ENDS_AT_ONCE)
    return code(system.call(m.STEPS, request, CALL_TIMEOUT_S))


def _proven(
    credential: LaunchCredential, job_id: int, exchange: Exchange, version: int, system: NodeSystem
) -> CredentialBody | None:
    """What a launch credential says; None where it is signed by nobody who may, or for another job than the request
    (0: the request names none). Only tokens are always signed: others travel from the controller itself, and who sent
    them has been checked."""
    key = system.env.authority.launch_key
    body = credential.credential
    try:
        if credential.token is not None or isinstance(key, TokenKey) or (credential.signature and key):
            if key is None:
                raise MalformedCredential("a token, but nobody signs launch credentials here")
            body = open_launch_credential(credential, version, key, time.time())
        if job_id not in (0, body.step_id.job_id):
            raise ForgedCredential(f"a launch credential of job {body.step_id.job_id} for job {job_id}")
    except CredentialError as error:
        log.error("launch credential is not genuine", message=exchange.frame.msg_type, reason=str(error))
        return None
    return body


def _forward_data(exchange: Exchange, system: NodeSystem) -> Response | Later:
    piece = OutputPiece.at(exchange.record.address)
    return mpi.pass_on(exchange, system) if piece is None else job_output.read(piece, system)


def _signal_tasks(exchange: Exchange, system: NodeSystem) -> Response:
    """Also REQUEST_TERMINATE_TASKS, which kills whatever its signal: `scancel -s KILL` of a step names none."""
    record: SignalTasks = exchange.record
    signum = int(Signal.KILL) if exchange.frame.msg_type == MessageType.REQUEST_TERMINATE_TASKS else record.signal
    request = m.Signal(record.step_id.job_id, signum, signal_target(record), _signalled_step(record))
    reached = system.call(m.STEPS, request, CALL_TIMEOUT_S)
    return code(0 if reached else Errno.ESLURM_INVALID_JOB_ID)


def _signalled_step(record: SignalTasks) -> int:
    """Which step a signal is for. One to all steps of srun has a number that means nothing; --full is for the batch
    script and its children, and the steps get one of their own."""
    if record.flags & (KillFlag.JOB_BATCH | KillFlag.FULL_JOB):
        return BATCH_STEP
    return NO_VAL if record.flags & KillFlag.STEPS_ONLY else record.step_id.step_id


def signal_target(record: SignalTasks) -> SignalTarget | None:
    """Whom a signal to a job or a step is for. One to the job as such is for its steps of srun alone: seen with slurmd,
    neither the batch script nor its children get it."""
    if record.flags & KillFlag.JOB_BATCH:
        return SignalTarget.SCRIPT
    of_steps = record.flags & KillFlag.STEPS_ONLY or record.step_id.step_id == NO_VAL
    return None if of_steps and not record.flags & KillFlag.FULL_JOB else SignalTarget.ALL


def _terminate(exchange: Exchange, system: NodeSystem) -> Response:
    record: KillJob = exchange.record
    msg_type = exchange.frame.msg_type
    settings = system.env.settings
    grace_s = 0 if msg_type == MessageType.REQUEST_ABORT_JOB else settings.kill_wait_s
    reason = REASONS.get(msg_type) or STATE_REASONS.get(record.job_state & JOB_STATE_BASE, "")
    if msg_type in REASONS and record.step_id.step_id < BATCH_STEP:
        system.call(m.STEPS, m.EndStep(record.step_id.job_id, record.step_id.step_id, grace_s, reason), CALL_TIMEOUT_S)
        return code(0)
    request = _with_credential(m.Terminate(record.step_id.job_id, grace_s, reason, record.time), exchange, system)
    system.env.displays.close(request.job_id)
    fate = system.call(m.STEPS, request, CALL_TIMEOUT_S)
    return code(Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE if fate is m.Fate.GONE else 0)


def _with_credential(request: m.Terminate, exchange: Exchange, system: NodeSystem) -> m.Terminate:
    """Which run ends and what the epilog is told come with the order to end the job, in its credential; an order
    without is all that an unknown job gets. A job that is back in the queue has the count of its next run already."""
    record: KillJob = exchange.record
    settings = system.env.settings
    if not record.has_slurm_cred:
        return request
    job_id = record.step_id.job_id
    credential = _proven(record.slurm_cred, job_id, exchange, exchange.frame.version, system)
    if credential is None:
        return request
    is_requeued = record.job_state & JOB_STATE_BASE == JobState.PENDING
    request = msgspec.structs.replace(request, next_run=credential.job_restart_cnt + (not is_requeued))
    if not settings.programs.epilog:
        return request
    facts = from_wire.job_facts(
        credential, work_dir=record.work_dir, cards=settings.equipment.cards, node=settings.node_name,
        control=record.spank_job_env,
    )  # fmt: skip
    environment = epilog_environment(
        facts, settings.node_name, settings.cluster_name, settings.programs.slurm_conf,
        exit_status=record.exit_code, derived_status=record.derived_ec,
    )  # fmt: skip
    return msgspec.structs.replace(
        request,
        epilog=environment,
        started_s=record.start_time,
        restart_count=facts.restart_count,
        uid=facts.uid,
    )


def _suspend(exchange: Exchange, system: NodeSystem) -> Response:
    record: SuspendStep = exchange.record
    job_id = record.job_id or record.step_id.job_id
    reached = system.call(m.STEPS, m.Suspend(job_id, record.op == RESUME), CALL_TIMEOUT_S)
    return code(0 if reached else Errno.ESLURMD_JOB_NOTRUNNING)


def _notify(exchange: Exchange, system: NodeSystem) -> Response:
    """Bytes that are no text would end the job: its step manager can not write them. Nor is it to be busy with a text
    for minutes, as it is root's and nothing ends the job meanwhile."""
    record: JobNotify = exchange.record
    text = (record.message or "")[:LONGEST_NOTICE].encode(errors="surrogateescape").decode(errors="replace")
    reached = system.call(m.STEPS, m.Notify(record.step_id.job_id, text), CALL_TIMEOUT_S)
    return code(0 if reached else Errno.ESLURM_INVALID_JOB_ID)


def _watch_steps(exchange: Exchange, system: NodeSystem) -> Response:
    """swait comes to a job's first node, where Slurm manages its steps. Here the controller does, and will call it.

    It is for the job's owner. Where nothing of the job has come here yet, the controller says who that is.
    """
    record, call = msgspec.structs.replace(exchange.record, host=exchange.peer), system.env.controllers.call

    def owner() -> int | None:
        if (known := _owner_of_job(exchange, system)) is not None:
            return known
        asked = AllocationInfoRequest(record.step_id.job_id, record.step_id)
        job = call(MessageType.REQUEST_JOB_ALLOCATION_INFO, asked, exchange.frame.version).body
        return job.uid if isinstance(job, Allocation) else None

    try:
        denial = refusal(Who.OWNER, exchange.identity.uid, system.env.settings.trusted_uids, owner)
        number = denial or return_code(call(exchange.frame.msg_type, record, exchange.frame.version))
    except (rpc.Unreachable, ProtocolError):
        number = None
    return code(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR if number is None else number)


def _status(exchange: Exchange, system: NodeSystem) -> Response:
    env = system.env
    hardware = registration.shape(env.settings, inventory.hardware())
    steps = system.call(m.STEPS, m.ListSteps(), CALL_TIMEOUT_S)
    body = registration.status(
        env.settings, hardware, steps, VERSIONS[0], started_s=env.started_s,
        heard_s=int(env.controllers.heard_s), pid=os.getpid(),
    )  # fmt: skip
    return Response(MessageType.RESPONSE_SLURMD_STATUS, body)


def _step_stat(exchange: Exchange, system: NodeSystem) -> Response:
    settings = system.env.settings
    step = exchange.record
    running = system.call(m.STEPS, m.ListSteps(), CALL_TIMEOUT_S)
    key = next((key for key in running if (key.job_id, key.step_id) == (step.job_id, step.step_id)), None)
    pids = usage.step_pids(settings.spool_dir, key) if key else []
    if key is None or not (pids or key.step_id == EXTERN_STEP):
        return code(Errno.ESLURM_INVALID_JOB_ID)
    where = StepPids(node_name=settings.node_name, pid=pids)
    if exchange.frame.msg_type == MessageType.REQUEST_JOB_STEP_PIDS:
        return Response(MessageType.RESPONSE_JOB_STEP_PIDS, where)
    so_far, node_id = usage.so_far(settings.spool_dir, key, pids)
    used = usage.gathered(so_far, node_id)
    used.tres_list = [shown.tres(FIRST.tres[name]) for name in STANDARD_TRES]
    return Response(
        MessageType.RESPONSE_JOB_STEP_STAT, StepStat(num_tasks=len(so_far.tasks), jobacct=used, step_pids=where)
    )


def _check_health(exchange: Exchange, system: NodeSystem) -> Response:
    system.env.upkeep.check_health()
    return code(0)


def _reboot(exchange: Exchange, system: NodeSystem) -> None:
    """Run the site's program; the controller waits for no answer, and the program ends this daemon by itself."""
    record: RebootRequest | None = exchange.record
    system.env.upkeep.reboot(record.features or "" if record is not None else "")
    if system.env.settings.shuts_down_on_reboot:
        system.env.shutdown()


def _reconfigure(exchange: Exchange, system: NodeSystem) -> None:
    system.env.reconfigure(exchange.record)


def _shutdown(exchange: Exchange, system: NodeSystem) -> None:
    log.info("shutdown requested", uid=exchange.identity.uid)
    system.env.shutdown()


class Served(NamedTuple):
    """What is done with a request, and who may make it. One that `lasts` takes no handler: how long is up to users."""

    serve: Callable[[Exchange, NodeSystem], Response | Later | None]
    who: Who
    lasts: bool = False
    refuse: Callable[[int, NodeSystem], Response] = lambda number, system: code(number)


SERVED: dict[int, Served] = {
    MessageType.REQUEST_PING: Served(_ping, Who.ANYBODY),
    MessageType.REQUEST_NODE_REGISTRATION_STATUS: Served(_register, Who.CONTROLLER),
    MessageType.REQUEST_HEALTH_CHECK: Served(_check_health, Who.CONTROLLER),
    MessageType.REQUEST_REBOOT_NODES: Served(_reboot, Who.CONTROLLER),
    MessageType.REQUEST_ACCT_GATHER_UPDATE: Served(_nothing_to_do, Who.CONTROLLER),
    MessageType.REQUEST_LAUNCH_PROLOG: Served(_launch_prolog, Who.CONTROLLER),
    MessageType.REQUEST_BATCH_JOB_LAUNCH: Served(_launch_batch, Who.CONTROLLER),
    MessageType.REQUEST_LAUNCH_TASKS: Served(srun_launch.launch_tasks, Who.HOLDER),
    MessageType.REQUEST_FILE_BCAST: Served(bcast.take_block, Who.HOLDER, lasts=True),
    MessageType.REQUEST_FORWARD_DATA: Served(_forward_data, Who.OWNER),
    MessageType.REQUEST_REATTACH_TASKS: Served(attaching.attach, Who.OWNER, refuse=attaching.refuse),
    MessageType.REQUEST_SIGNAL_TASKS: Served(_signal_tasks, Who.OWNER),
    MessageType.REQUEST_TERMINATE_TASKS: Served(_signal_tasks, Who.OWNER),
    MessageType.REQUEST_TERMINATE_JOB: Served(_terminate, Who.CONTROLLER),
    MessageType.REQUEST_KILL_TIMELIMIT: Served(_terminate, Who.CONTROLLER),
    MessageType.REQUEST_KILL_PREEMPTED: Served(_terminate, Who.CONTROLLER),
    MessageType.REQUEST_ABORT_JOB: Served(_terminate, Who.CONTROLLER),
    MessageType.REQUEST_SUSPEND_INT: Served(_suspend, Who.CONTROLLER),
    MessageType.REQUEST_JOB_NOTIFY: Served(_notify, Who.OWNER),
    MessageType.REQUEST_STEPS_DRAINED_SUBSCRIBE: Served(_watch_steps, Who.ANYBODY, lasts=True),  # it checks the owner
    MessageType.REQUEST_DAEMON_STATUS: Served(_status, Who.ANYBODY),
    MessageType.REQUEST_JOB_STEP_STAT: Served(_step_stat, Who.OWNER, lasts=True),
    MessageType.REQUEST_JOB_STEP_PIDS: Served(_step_stat, Who.OWNER, lasts=True),
    MessageType.REQUEST_JOB_ID: Served(whose.job_of_process, Who.ANYBODY, lasts=True),
    MessageType.REQUEST_NETWORK_CALLERID: Served(whose.job_of_connection, Who.ANYBODY, lasts=True),  # of his own jobs
    MessageType.REQUEST_RECONFIGURE: Served(_reconfigure, Who.CONTROLLER),
    MessageType.REQUEST_RECONFIGURE_WITH_CONFIG: Served(_reconfigure, Who.CONTROLLER),
    MessageType.REQUEST_SHUTDOWN: Served(_shutdown, Who.CONTROLLER),
}
HOLDERS: dict[int, Callable[[Exchange, NodeSystem], int | None]] = {
    MessageType.REQUEST_LAUNCH_TASKS: srun_launch.holder,
    MessageType.REQUEST_FILE_BCAST: bcast.holder,
}
"""Whose credential a request carries, for those that their holder may make."""
