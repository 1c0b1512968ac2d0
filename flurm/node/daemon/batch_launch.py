"""Handlers for the controller's prolog and batch launch requests, and verification of their credentials."""

import time

import msgspec
import structlog

from flurm.node.daemon import allocation_check, job_user, x11
from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S, Response, RpcExchange, rc_response
from flurm.node.daemon.settings import FlurmdSettings
from flurm.node.gres.allocated import GresMismatchError, compute_gres_access
from flurm.node.launch import from_wire
from flurm.node.launch.extern_plan import ExternSpec, extern_spec
from flurm.node.launch.plan import try_resolve_user
from flurm.node.prolog_epilog import PrologJobInfo, prolog_environment
from flurm.node.spank import launch_options
from protocol.auth import CredentialError, ForgedCredential, MalformedCredential, TokenKey
from protocol.credential import verify_launch_credential
from protocol.errno import Errno
from protocol.flurm_extensions import FAST_COMPLETION_PROFILE
from protocol.hostlist import expand
from protocol.messages.credentials import CredentialBody, LaunchCredential
from protocol.messages.launch import BatchLaunch, KillJob, PrologLaunch

log = structlog.get_logger(__name__)


def launch_prolog(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Handle REQUEST_LAUNCH_PROLOG: set up a job's prolog, extern step and X11 display before any launch."""
    record: PrologLaunch = exchange.record
    settings = system.env.settings
    credential = verify_job_credential(record.slurm_cred, record.job_id, exchange, exchange.frame.version, system)
    if credential is None:
        return rc_response(Errno.ESLURMD_INVALID_JOB_CREDENTIAL)
    job_user.check_job_user(credential, system.env.authority)
    add_job_nodes(credential, system)
    job_id = credential.step_id.job_id
    job_info = job_info_for_request(credential, record, settings, exchange.frame.version)
    allocated_s = credential.ctime or int(time.time())
    if x11.wants_x11(record.x11, credential.job_hostlist, settings.node_name):
        system.env.displays.open(job_id, job_info.uid, record)
    extern = _extern_step(credential, system)
    if extern is not None:
        step = msgspec.structs.replace(credential.step_id, step_id=extern.step_id)
        system.env.completion_tree.add_step(
            step, expand(credential.job_hostlist or ""), exchange.frame.version, settings
        )
    prolog = _prolog_env(job_info, settings)
    request = m.LaunchProlog(
        job_id,
        job_info.restart_count,
        job_info.uid,
        prolog,
        allocated_s,
        extern,
        job_info.start_s,
        het_leader_id=job_info.het_job_id,
    )
    if rc := allocation_check.launch_if_allocated(request, job_id, exchange, system, CALL_TIMEOUT_S):
        system.env.displays.close(job_id)
    return rc_response(rc)


def launch_batch(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Start a job's batch script if its credential is valid for this node, user and group."""
    record: BatchLaunch = exchange.record
    settings = system.env.settings
    credential = verify_job_credential(
        record.cred, record.job_id, exchange, record.cred_version or exchange.frame.version, system
    )
    if credential is None:
        return rc_response(Errno.ESLURMD_INVALID_JOB_CREDENTIAL)
    record.cred = LaunchCredential(credential=credential)
    job_id = credential.step_id.job_id
    hosts = expand(record.nodes or credential.job_hostlist or settings.node_name)
    if settings.node_name not in hosts:
        log.error("launch credential is not for this node", job=job_id, nodes=record.nodes)
        return rc_response(Errno.ESLURMD_INVALID_JOB_CREDENTIAL)
    if job_user.contradicts_credential(record, credential, exchange.frame.version, system.env.authority):
        log.error("launch credential is not for this user and group", job=job_id, uid=record.uid, gid=record.gid)
        return rc_response(Errno.ESLURMD_INVALID_JOB_CREDENTIAL)
    job_user.check_job_user(credential, system.env.authority)
    add_job_nodes(credential, system)
    spec = from_wire.launch_spec(
        record,
        cluster_name=settings.cluster_name,
        node_index=hosts.index(settings.node_name),
        core_cpus=settings.core_cpus,
    )
    try:
        spec = msgspec.structs.replace(
            spec, gres_access=compute_gres_access(settings.node_gres, credential.job_gres_list, spec.node_id)
        )
    except GresMismatchError as error:
        log.error("job launch refused", job=job_id, reason=str(error))
        return rc_response(Errno.ESLURM_INVALID_GRES)
    spec = job_user.with_local_home(spec, credential)
    allocated_s = credential.ctime or int(time.time())
    job_info = job_info_for_request(credential, record, settings, record.cred_version or exchange.frame.version)
    if stack := settings.programs.spank:
        spec = msgspec.structs.replace(spec, spank=launch_options.batch_spank_section(stack, spec, credential))
    request = m.Launch(
        try_resolve_user(spec),
        allocated_s,
        _prolog_env(job_info, settings),
        fast_completion=record.profile == FAST_COMPLETION_PROFILE,
    )
    return rc_response(allocation_check.launch_if_allocated(request, job_id, exchange, system, CALL_TIMEOUT_S))


def add_job_nodes(credential: CredentialBody, system: NodeSystem) -> None:
    """Make the names of a job's nodes resolve before it starts, even if they have joined since the last poll."""
    if system.env.add_job_nodes is not None and credential.job_alias_list:
        system.env.add_job_nodes(credential.job_alias_list)


def verify_job_credential(
    credential: LaunchCredential, job_id: int, exchange: RpcExchange, version: int, system: NodeSystem
) -> CredentialBody | None:
    """Return a job credential's contents, with local ids, or None if it is invalid or for another job.

    A `job_id` of 0 matches any job. Only tokens must be signed. Other credentials come directly from the controller,
    which has already been authenticated.
    """
    key = system.env.authority.launch_key
    body = credential.credential
    try:
        if credential.token is not None or isinstance(key, TokenKey) or (credential.signature and key):
            if key is None:
                raise MalformedCredential("this node has no key to verify job credentials")
            body = verify_launch_credential(
                credential, version, key, time.time(), reader_uids=system.env.authority.reader_uids
            )
        if job_id not in (0, body.step_id.job_id):
            raise ForgedCredential(
                f"the launch credential is for job {body.step_id.job_id}, but the request is for job {job_id}"
            )
    except CredentialError as error:
        log.error("invalid launch credential; refusing the launch", message=exchange.frame.msg_type, reason=str(error))
        return None
    return job_user.translate_credential(body, system.env.authority)


def job_info_for_request(
    credential: CredentialBody, record: PrologLaunch | BatchLaunch | KillJob, settings: FlurmdSettings, version: int
) -> PrologJobInfo:
    """Return the prolog and epilog information for a request's job. `version` is the credential's."""
    return from_wire.job_info_from_credential(
        credential, work_dir=record.work_dir, devices=settings.node_gres.devices, node=settings.node_name,
        control=record.spank_job_env, het_job_id=record.het_job_id, version=version,
    )  # fmt: skip


def _extern_step(credential: CredentialBody, system: NodeSystem) -> ExternSpec | None:
    """Return the spec of the job's extern step, or None if it is not configured or cannot be created."""
    settings, hosts = system.env.settings, expand(credential.job_hostlist or "")
    if not settings.has_extern_steps or settings.node_name not in hosts:
        return None
    try:
        spec = extern_spec(credential, hosts.index(settings.node_name), settings.core_cpus, settings.node_gres)
    except GresMismatchError as error:
        log.error("cannot create the job's extern step", job=credential.step_id.job_id, reason=str(error))
        return None
    return msgspec.structs.replace(spec, display=system.env.displays.get(spec.job_id, wait=False))


def _prolog_env(job_info: PrologJobInfo, settings: FlurmdSettings) -> dict[str, str]:
    """Return the environment for a job's Prolog on this node."""
    return prolog_environment(job_info, settings.node_name, settings.cluster_name, settings.programs.slurm_conf)
