"""The controller's orders to begin a job here, its prolog and its script, and whether their credentials are genuine."""

from __future__ import annotations

import time

import msgspec
import structlog

from actors.node_daemon import displays, wanted
from actors.node_daemon import messages as m
from actors.node_daemon.environment import NodeSystem
from actors.node_daemon.exchange import CALL_TIMEOUT_S, Exchange, Response, code
from actors.node_daemon.settings import Settings
from flurm.node import from_wire
from flurm.node.cards.granted import CardsDiffer, sight_of
from flurm.node.extern_plan import ExternSpec, extern_spec
from flurm.node.plan import looked_up
from flurm.node.programs import JobFacts, prolog_environment
from flurm.node.spank import wishes
from protocol.auth import CredentialError, ForgedCredential, MalformedCredential, TokenKey
from protocol.credential import open_launch_credential
from protocol.errno import Errno
from protocol.hostlist import expand
from protocol.messages.credentials import CredentialBody, LaunchCredential
from protocol.messages.launch import BatchLaunch, KillJob, PrologLaunch
from protocol.nothing_left import ENDS_AT_ONCE

__all__ = ["facts_of", "launch_batch", "launch_prolog", "proven"]

log = structlog.get_logger(__name__)


def launch_prolog(exchange: Exchange, system: NodeSystem) -> Response:
    """Make ready for a job before anything of it is launched: prolog, extern step, display."""
    record: PrologLaunch = exchange.record
    settings = system.env.settings
    credential = proven(record.slurm_cred, record.job_id, exchange, exchange.frame.version, system)
    if credential is None:
        return code(Errno.ESLURMD_INVALID_JOB_CREDENTIAL)
    job_id = credential.step_id.job_id
    facts = facts_of(credential, record, settings, exchange.frame.version)
    allocated_s = credential.ctime or int(time.time())
    if displays.is_wanted(record.x11, credential.job_hostlist, settings.node_name):
        system.env.displays.open(job_id, facts.uid, record)
    extern = _extern_step(credential, system)
    if extern is not None:
        step = msgspec.structs.replace(credential.step_id, step_id=extern.step_id)
        system.env.tree.join(step, expand(credential.job_hostlist or ""), exchange.frame.version, settings)
    prolog = _prolog(facts, settings)
    request = m.Prepare(
        job_id, facts.restart_count, facts.uid, prolog, allocated_s, extern, facts.start_s, leader=facts.het_job_id
    )
    if number := wanted.begin(request, job_id, exchange, system, CALL_TIMEOUT_S):
        system.env.displays.close(job_id)
    return code(number)


def launch_batch(exchange: Exchange, system: NodeSystem) -> Response:
    """Start a job's script, if its credential is for this node, user and group."""
    record: BatchLaunch = exchange.record
    settings = system.env.settings
    credential = proven(record.cred, record.job_id, exchange, record.cred_version or exchange.frame.version, system)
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
        core_cpus=settings.core_cpus,
    )
    try:
        spec = msgspec.structs.replace(spec, sight=sight_of(settings.equipment, credential.job_gres_list, spec.node_id))
    except CardsDiffer as error:
        log.error("job launch refused", job=job_id, reason=str(error))
        return code(Errno.ESLURM_INVALID_GRES)
    allocated_s = credential.ctime or int(time.time())
    facts = facts_of(credential, record, settings, record.cred_version or exchange.frame.version)
    if stack := settings.programs.spank:
        spec = msgspec.structs.replace(spec, spank=wishes.of_batch(stack, spec, credential))
    request = m.Launch(
        looked_up(spec), allocated_s, _prolog(facts, settings), ends_at_once=record.profile == ENDS_AT_ONCE
    )
    return code(wanted.begin(request, job_id, exchange, system, CALL_TIMEOUT_S))


def proven(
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
                raise MalformedCredential("this node has no key to verify job credentials")
            body = open_launch_credential(
                credential, version, key, time.time(), reader_uids=system.env.authority.reader_uids
            )
        if job_id not in (0, body.step_id.job_id):
            raise ForgedCredential(
                f"the launch credential is for job {body.step_id.job_id}, but the request is for job {job_id}"
            )
    except CredentialError as error:
        log.error("invalid launch credential; refusing the launch", message=exchange.frame.msg_type, reason=str(error))
        return None
    return body


def facts_of(
    credential: CredentialBody, record: PrologLaunch | BatchLaunch | KillJob, settings: Settings, version: int
) -> JobFacts:
    """What the site's programs are told of the job that a request is about; `version` is the credential's."""
    return from_wire.job_facts(
        credential, work_dir=record.work_dir, cards=settings.equipment.cards, node=settings.node_name,
        control=record.spank_job_env, het_job_id=record.het_job_id, version=version,
    )  # fmt: skip


def _extern_step(credential: CredentialBody, system: NodeSystem) -> ExternSpec | None:
    """The job's, where the site wants one."""
    settings, hosts = system.env.settings, expand(credential.job_hostlist or "")
    if not settings.has_extern_steps or settings.node_name not in hosts:
        return None
    try:
        spec = extern_spec(credential, hosts.index(settings.node_name), settings.core_cpus, settings.equipment)
    except CardsDiffer as error:
        log.error("cannot create the job's extern step", job=credential.step_id.job_id, reason=str(error))
        return None
    return msgspec.structs.replace(spec, display=system.env.displays.of(spec.job_id, waits=False))


def _prolog(facts: JobFacts, settings: Settings) -> dict[str, str]:
    return prolog_environment(facts, settings.node_name, settings.cluster_name, settings.programs.slurm_conf)
