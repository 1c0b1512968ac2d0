"""REQUEST_LAUNCH_TASKS: srun has its tasks started here.

srun comes as its user, with a launch credential that a controller has signed for one step. What that says counts:
whose step it is, of which job, on which nodes and with how much of them. The request only chooses what the step runs.
"""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Iterator

import msgspec
import structlog

from actors.node_daemon import displays, wanted
from actors.node_daemon import messages as m
from actors.node_daemon.environment import NodeSystem
from actors.node_daemon.exchange import CALL_TIMEOUT_S, Exchange, Later, Response
from actors.node_daemon.forward import origin_of
from actors.node_daemon.steps import ANSWERS_WITHIN_S
from flurm.node import from_wire, srun_from_wire, stand_in
from flurm.node.cards.granted import CardsDiffer
from flurm.node.cpu_bind import CpuBindError
from flurm.node.plan import looked_up
from flurm.node.programs import prolog_environment
from flurm.node.spank import wishes
from flurm.node.zygote import REQUEST_BYTES
from protocol.auth import CredentialError, MalformedCredential
from protocol.constants import NO_VAL, LaunchFlag, MessageType
from protocol.credential import open_launch_credential
from protocol.errno import Errno
from protocol.errors import DecodeError
from protocol.exchange import make_reply
from protocol.hostlist import HostlistError, expand
from protocol.messages.credentials import CredentialBody
from protocol.messages.launch import LaunchTasks
from protocol.messages.replies import ReturnCodeText
from protocol.wire import Address

__all__ = ["holder", "host_of", "launch_tasks"]

log = structlog.get_logger(__name__)


def holder(exchange: Exchange, system: NodeSystem) -> int | None:
    """The user of the step that a request's credential is for; None where no controller has signed it."""
    credential = _proven(exchange, system)
    return None if credential is None else from_wire.owner_of(credential)[0]


def launch_tasks(exchange: Exchange, system: NodeSystem) -> Response | Later:
    """Start the tasks that a step has on this node. The answer tells srun what becomes of a short prolog."""
    credential = _proven(exchange, system)
    if system.env.settings.programs.prolog or (credential is not None and credential.job_x11):
        return Later(lambda: _launch(exchange, system, waits=True), lambda: _launch(exchange, system))
    return _launch(exchange, system)


def _launch(exchange: Exchange, system: NodeSystem, *, waits: bool = False) -> Response:
    try:
        answer = ReturnCodeText(return_code=_launched(exchange, system, waits))
    except _MissingError as missing:
        answer = ReturnCodeText(return_code=missing.number, err_msg=str(missing))
    return Response(MessageType.RESPONSE_SLURM_RC_MSG, answer)


def _launched(exchange: Exchange, system: NodeSystem, waits: bool) -> int:
    record: LaunchTasks = exchange.record
    settings = system.env.settings
    credential = _proven(exchange, system)
    if credential is None or not _is_meant(record, credential, exchange.frame.version, settings.node_name):
        return Errno.ESLURMD_INVALID_JOB_CREDENTIAL
    _check_wishes(record)
    try:
        spec = srun_from_wire.srun_spec(
            record,
            credential,
            exchange.frame.version,
            host_of(exchange),
            node_name=settings.node_name,
            core_cpus=settings.core_cpus,
            kill_wait_s=settings.kill_wait_s,
            addresses=settings.node_addresses,
            equipment=settings.equipment,
        )
    except CardsDiffer as error:
        raise _MissingError(Errno.ESLURM_INVALID_GRES, str(error)) from error
    except CpuBindError as error:
        raise _MissingError(Errno.ESLURMD_CPU_BIND_ERROR, str(error)) from error
    except (DecodeError, HostlistError) as error:
        log.warning("invalid step launch request refused", job=credential.step_id.job_id, reason=str(error))
        return Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET
    if len(spec.task_ids) > settings.most_tasks:
        return Errno.ESLURM_BAD_TASK_COUNT
    if displays.is_wanted(credential.job_x11, credential.job_hostlist, settings.node_name):
        spec = msgspec.structs.replace(spec, display=system.env.displays.of(spec.job_id, waits=waits))
    if stack := settings.programs.spank:
        spec = msgspec.structs.replace(spec, spank=wishes.of_srun(stack, spec, record, credential, settings.node_name))
    facts = from_wire.job_facts(
        credential, work_dir=record.cwd, cards=settings.equipment.cards, node=settings.node_name,
        control=record.spank_job_env, het_job_id=record.het_job_id,
        version=record.cred_version or exchange.frame.version,
    )  # fmt: skip
    prolog = prolog_environment(facts, settings.node_name, settings.cluster_name, settings.programs.slurm_conf)
    nodes = expand(credential.step_hostlist or "")
    system.env.tree.join(credential.step_id, nodes, exchange.frame.version, settings, record.stepmgr)
    request = m.Launch(looked_up(spec), credential.ctime, prolog, waits)
    timeout_s = CALL_TIMEOUT_S + (ANSWERS_WITHIN_S if waits else 0)
    if record.flags & LaunchFlag.LOCAL_IO:  # no srun attends it
        return wanted.begin(request, spec.job_id, exchange, system, timeout_s)
    with _stand_in(exchange, system) if waits else contextlib.nullcontext() as wish:
        answer: int = system.call(m.STEPS, msgspec.structs.replace(request, stand_in=wish), timeout_s)
    return answer


@contextlib.contextmanager
def _stand_in(exchange: Exchange, system: NodeSystem) -> Iterator[m.StandIn | None]:
    """Who tells srun that its step is taken, should this daemon die meanwhile: by further nodes too, unless one is
    known not to have. None where there is no open file to spare, or the answer is too long."""
    frame, further = exchange.frame, exchange.further
    try:
        pair = socket.socketpair()
    except OSError:
        yield None
        return
    with pair[0] as ours, pair[1] as theirs:
        taken = make_reply(
            frame, MessageType.RESPONSE_SLURM_RC_MSG, ReturnCodeText(), signer=system.env.authority.signer_for(frame),
            now_s=time.time(), peer_uid=exchange.identity.uid,
            ret_list=further.hoped_for(lambda: stand_in.dismiss(ours)) if further else [],
        )  # fmt: skip
        order = stand_in.order_to_say(taken)
        try:
            yield m.StandIn(order, exchange.connection, theirs) if len(order) <= REQUEST_BYTES else None
        finally:
            stand_in.dismiss(ours)


def _proven(exchange: Exchange, system: NodeSystem) -> CredentialBody | None:
    """What the request's credential says; None where no controller has signed it lately."""
    record: LaunchTasks = exchange.record
    authority = system.env.authority
    if authority.believes_launches:
        exchange.credential = record.cred.credential
    if exchange.credential is None:
        try:
            if authority.launch_key is None:
                raise MalformedCredential("this node has no key to verify job credentials")
            exchange.credential = open_launch_credential(
                record.cred,
                record.cred_version or exchange.frame.version,
                authority.launch_key,
                time.time(),
                signer_uids=system.env.settings.trusted_uids,
                reader_uids=authority.reader_uids,
            )
        except CredentialError as error:
            log.error("invalid launch credential; refusing the launch", uid=exchange.identity.uid, reason=str(error))
    return exchange.credential


def _is_meant(record: LaunchTasks, credential: CredentialBody, version: int, node_name: str) -> bool:
    """Whether a request is about the step that its credential is for, and that has this node."""
    asked = msgspec.structs.replace(record.step_id, sluid=credential.step_id.sluid)  # srun need not know that
    meant = asked == credential.step_id and node_name in expand(credential.step_hostlist or "")
    if not meant or from_wire.contradicts_credential(record, version):
        log.error("launch credential is for another step", job=credential.step_id.job_id, asked=record.step_id.job_id)
        return False
    return True


class _MissingError(Exception):
    """A step wants what this node does not have; srun prints the text."""

    def __init__(self, number: Errno, text: str) -> None:
        super().__init__(text)
        self.number = int(number)


def _check_wishes(record: LaunchTasks) -> None:
    """No step runs without what it wants to run with. Raises _MissingError."""
    if (mpi := srun_from_wire.mpi_of(record)) not in ("none", "pmi2", "pmix"):
        raise _MissingError(Errno.ESLURM_NOT_SUPPORTED, f"flurmd does not support mpi/{mpi}: use --mpi=pmix or pmi2")
    if mpi == "pmix" and sum(map(len, record.het_job_tids or ())) > record.ntasks:
        way_out = "--mpi=pmi2 or none" if record.step_id.step_het_comp == NO_VAL else "--multi-prog, or --mpi=none"
        raise _MissingError(
            Errno.ESLURM_NOT_SUPPORTED,
            f"flurmd does not support PMIx across heterogeneous job components: use {way_out}",
        )
    if record.flags & LaunchFlag.WAIT_FOR_CHILDREN:
        raise _MissingError(
            Errno.ESLURM_NOT_SUPPORTED,
            "flurmd does not support --wait-for-children: make the task wait for its child processes",
        )


def host_of(exchange: Exchange) -> str:
    """Where srun runs: whoever has sent the request, or for whom it was handed on. The address that a node calls from
    does not show that it is one: it may be known by its name, have several, or be in no configuration."""
    return origin_of(exchange.frame, Address(exchange.peer, 0)).host
