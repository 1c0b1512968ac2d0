"""REQUEST_LAUNCH_TASKS: srun's request to start a step's tasks on this node.

srun connects as its user with a credential that a controller signed for one step. The credential determines the owner,
job, nodes and resources. The request chooses only what the step runs.
"""

import contextlib
import socket
import time
from collections.abc import Iterator

import msgspec
import structlog

from flurm.net.server.tls_connections import ServerConnection, callback_pin
from flurm.net.transport import switched_cluster
from flurm.node.cpu_bind import CpuBindError
from flurm.node.daemon import allocation_check, callback_check, job_user, x11
from flurm.node.daemon import messages as m
from flurm.node.daemon.batch_launch import add_job_nodes
from flurm.node.daemon.callback_check import srun_host
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S, DeferredResponse, Response, RpcExchange
from flurm.node.gres.allocated import GresMismatchError
from flurm.node.launch import from_wire, srun_from_wire
from flurm.node.launch.plan import try_resolve_user
from flurm.node.launch.srun_spec import PmixLayout
from flurm.node.prolog_epilog import prolog_environment
from flurm.node.spank import launch_options
from flurm.node.stepd import launch_reply_fallback
from flurm.node.zygote import REQUEST_BYTES
from protocol.auth import CredentialError, MalformedCredential
from protocol.auth.authenticator import UserNameConflict
from protocol.constants import NO_VAL, LaunchFlag, MessageType
from protocol.credential import verify_launch_credential
from protocol.errno import Errno
from protocol.errors import DecodeError
from protocol.exchange import make_reply
from protocol.hostlist import HostlistError, expand
from protocol.messages.credentials import CredentialBody
from protocol.messages.launch import LaunchTasks
from protocol.messages.replies import ReturnCodeText
from protocol.tls_streams import PROVISIONAL

__all__ = ["credential_uid", "launch_tasks", "srun_host"]

log = structlog.get_logger(__name__)


def credential_uid(exchange: RpcExchange, system: NodeSystem) -> int | None:
    """Return the user named in the request's launch credential, or None if the credential is invalid."""
    credential = _verify_credential(exchange, system)
    return None if credential is None else from_wire.credential_owner(credential)[0]


def launch_tasks(exchange: RpcExchange, system: NodeSystem) -> Response | DeferredResponse:
    """Start a step's tasks on this node. The reply waits briefly so that it can report a failed prolog."""
    credential = _verify_credential(exchange, system)
    wait = bool(system.env.settings.programs.prolog or (credential is not None and credential.job_x11))
    has_srun = credential is not None and not exchange.record.flags & LaunchFlag.LOCAL_IO
    needs_check = has_srun and not callback_check.is_quickly_reachable(exchange)

    def launch_slowly() -> Response:
        """Launch the tasks, unless srun could never hear from them."""
        if needs_check and (problem := callback_check.find_problem(exchange, system.env.settings.node_name)):
            reply = ReturnCodeText(return_code=Errno.ESLURMD_IO_ERROR, err_msg=problem)
            return Response(MessageType.RESPONSE_SLURM_RC_MSG, reply)
        return _launch(exchange, system, wait=wait)

    if wait or needs_check:
        return DeferredResponse(launch_slowly, lambda: _launch(exchange, system))
    return _launch(exchange, system)


def _launch(exchange: RpcExchange, system: NodeSystem, *, wait: bool = False) -> Response:
    """Launch an srun step's tasks and return the response, with an error text if there is one.

    With `wait`, wait briefly for the job's X11 display and prolog.
    """
    try:
        reply = ReturnCodeText(return_code=_validate_and_launch(exchange, system, wait))
    except _UnsatisfiableLaunchError as error:
        reply = ReturnCodeText(return_code=error.return_code, err_msg=str(error))
    except UserNameConflict as conflict:
        reply = ReturnCodeText(return_code=Errno.ESLURMD_UID_NOT_FOUND, err_msg=str(conflict))
    return Response(MessageType.RESPONSE_SLURM_RC_MSG, reply)


def _validate_and_launch(exchange: RpcExchange, system: NodeSystem, wait: bool) -> int:
    """Validate srun's REQUEST_LAUNCH_TASKS, start the step, and return 0 or an error code.

    With `wait`, wait briefly for the job's X11 display and prolog. Raises _UnsatisfiableLaunchError or
    UserNameConflict.
    """
    record: LaunchTasks = exchange.record
    settings = system.env.settings
    credential = _verify_credential(exchange, system)
    if credential is None or not _matches_credential(record, credential, exchange.frame.version, system):
        return Errno.ESLURMD_INVALID_JOB_CREDENTIAL
    job_user.check_job_user(credential, system.env.authority)
    _check_supported_options(record)
    add_job_nodes(credential, system)
    try:
        spec = srun_from_wire.srun_spec(
            record,
            credential,
            exchange.frame.version,
            srun_host(exchange),
            node_name=settings.node_name,
            core_cpus=settings.core_cpus,
            kill_wait_s=settings.kill_wait_s,
            addresses=settings.node_addresses,
            node_gres=settings.node_gres,
        )
    except GresMismatchError as error:
        raise _UnsatisfiableLaunchError(Errno.ESLURM_INVALID_GRES, str(error)) from error
    except CpuBindError as error:
        raise _UnsatisfiableLaunchError(Errno.ESLURMD_CPU_BIND_ERROR, str(error)) from error
    except (DecodeError, HostlistError) as error:
        log.warning("invalid step launch request refused", job=credential.step_id.job_id, reason=str(error))
        return Errno.ESLURM_PROTOCOL_INCOMPLETE_PACKET
    spec = job_user.with_local_home(spec, credential)
    if len(spec.task_ids) > settings.max_tasks:
        return Errno.ESLURM_BAD_TASK_COUNT
    spec = msgspec.structs.replace(spec, srun=msgspec.structs.replace(spec.srun, pin=callback_pin(exchange.connection)))
    if x11.wants_x11(credential.job_x11, credential.job_hostlist, settings.node_name):
        spec = msgspec.structs.replace(spec, display=system.env.displays.get(spec.job_id, wait=wait))
    if spec.pmix:
        pmix = msgspec.structs.replace(spec.pmix, environment=settings.pmix_env, library=settings.pmix_library)
        spec = msgspec.structs.replace(spec, pmix=_with_tls(pmix))
    if stack := settings.programs.spank:
        spec = msgspec.structs.replace(
            spec, spank=launch_options.srun_spank_section(stack, spec, record, credential, settings.node_name)
        )
    job_info = from_wire.job_info_from_credential(
        credential, work_dir=record.cwd, devices=settings.node_gres.devices, node=settings.node_name,
        control=record.spank_job_env, het_job_id=record.het_job_id,
        version=record.cred_version or exchange.frame.version,
    )  # fmt: skip
    prolog = prolog_environment(job_info, settings.node_name, settings.cluster_name, settings.programs.slurm_conf)
    nodes = expand(credential.step_hostlist or "")
    system.env.completion_tree.add_step(credential.step_id, nodes, exchange.frame.version, settings, record.stepmgr)
    request = m.Launch(try_resolve_user(spec), credential.ctime, prolog, wait)
    timeout_s = CALL_TIMEOUT_S + (m.LAUNCH_REPLY_TIMEOUT_S if wait else 0)
    if record.flags & LaunchFlag.LOCAL_IO:  # No srun is attached.
        return allocation_check.launch_if_allocated(request, spec.job_id, exchange, system, timeout_s)
    with _reply_fallback(exchange, system) if wait else contextlib.nullcontext() as fallback:
        rc: int = system.call(m.STEPS, msgspec.structs.replace(request, reply_fallback=fallback), timeout_s)
    return rc


def _with_tls(layout: PmixLayout) -> PmixLayout:
    """Give the PMIx servers of several nodes a certificate. They run as the user, so they cannot have the host's."""
    if len(layout.nodes) < 2 or (cluster := switched_cluster()) is None:
        return layout
    from flurm.tls.pinned import derive_identity

    identity, plain_hosts = derive_identity(bytes.fromhex(layout.secret)), cluster.plain_hosts & set(layout.hosts)
    return msgspec.structs.replace(layout, identity=identity, plain_hosts=sorted(plain_hosts))


@contextlib.contextmanager
def _reply_fallback(exchange: RpcExchange, system: NodeSystem) -> Iterator[m.ReplyFallback | None]:
    """Yield a fallback that sends srun a success reply if flurmd dies inside this block.

    The reply also covers forwarded nodes, and is cancelled if one of them fails. Yield None if no descriptor is free or
    the reply is too long.
    """
    frame, fan_out = exchange.frame, exchange.fan_out
    try:
        pair = socket.socketpair()
    except OSError:
        yield None
        return
    with pair[0] as channel, pair[1] as fallback_end:
        success_reply = make_reply(
            frame,
            MessageType.RESPONSE_SLURM_RC_MSG,
            ReturnCodeText(),
            signer=system.env.authority.reply_signer(frame),
            now_s=time.time(),
            peer_uid=exchange.identity.stated_uid,
            ret_list=fan_out.optimistic_replies(lambda: launch_reply_fallback.cancel_fallback(channel))
            if fan_out
            else [],
        )
        if isinstance(exchange.connection, ServerConnection):  # Records cannot be taken back, so it is sent either way.
            exchange.connection.is_reusable = False
            success_reply = exchange.connection.queue(PROVISIONAL + success_reply)
        request = launch_reply_fallback.build_fallback_request(success_reply)
        try:
            yield m.ReplyFallback(request, exchange.connection, fallback_end) if len(request) <= REQUEST_BYTES else None
        finally:
            launch_reply_fallback.cancel_fallback(channel)


def _verify_credential(exchange: RpcExchange, system: NodeSystem) -> CredentialBody | None:
    """Return the contents of srun's step launch credential, or None if it is invalid or expired."""
    record: LaunchTasks = exchange.record
    authority = system.env.authority
    if authority.trusts_unsigned_launches:
        exchange.credential = record.cred.credential
    if exchange.credential is None:
        try:
            if authority.launch_key is None:
                raise MalformedCredential("this node has no key to verify job credentials")
            verified = verify_launch_credential(
                record.cred,
                record.cred_version or exchange.frame.version,
                authority.launch_key,
                time.time(),
                signer_uids=system.env.settings.trusted_uids,
                reader_uids=authority.reader_uids,
            )
            exchange.credential = job_user.translate_credential(verified, authority)
        except CredentialError as error:
            log.error("invalid launch credential; refusing the launch", uid=exchange.identity.uid, reason=str(error))
    return exchange.credential


def _matches_credential(record: LaunchTasks, credential: CredentialBody, version: int, system: NodeSystem) -> bool:
    """Return whether the request's step and user match its credential, and the step includes this node."""
    requested = msgspec.structs.replace(record.step_id, sluid=credential.step_id.sluid)  # srun may not know the SLUID.
    matches = requested == credential.step_id and system.env.settings.node_name in expand(
        credential.step_hostlist or ""
    )
    if not matches or job_user.contradicts_credential(record, credential, version, system.env.authority):
        log.error("launch credential is for another step", job=credential.step_id.job_id, asked=record.step_id.job_id)
        return False
    return True


class _UnsatisfiableLaunchError(Exception):
    """A step requests a feature or resource that this node lacks. srun prints the message."""

    def __init__(self, return_code: Errno, text: str) -> None:
        """Store the Slurm error code and the message with which srun's launch request is refused."""
        super().__init__(text)
        self.return_code = int(return_code)


def _check_supported_options(record: LaunchTasks) -> None:
    """Raise _UnsatisfiableLaunchError if the step requests an MPI type or option that flurmd lacks."""
    if (mpi := srun_from_wire.requested_mpi_type(record)) not in ("none", "pmi2", "pmix"):
        raise _UnsatisfiableLaunchError(
            Errno.ESLURM_NOT_SUPPORTED, f"flurmd does not support mpi/{mpi}: use --mpi=pmix or pmi2"
        )
    if mpi == "pmix" and sum(map(len, record.het_job_tids or ())) > record.ntasks:
        alternative = "--mpi=pmi2 or none" if record.step_id.step_het_comp == NO_VAL else "--multi-prog, or --mpi=none"
        raise _UnsatisfiableLaunchError(
            Errno.ESLURM_NOT_SUPPORTED,
            f"flurmd does not support PMIx across heterogeneous job components: use {alternative}",
        )
    if record.flags & LaunchFlag.WAIT_FOR_CHILDREN:
        raise _UnsatisfiableLaunchError(
            Errno.ESLURM_NOT_SUPPORTED,
            "flurmd does not support --wait-for-children: make the task wait for its child processes",
        )
