"""REQUEST_FILE_BCAST: one block of a file that sbcast or `srun --bcast` sends to a job's nodes.

A credential signed by a controller names the file's owner and the nodes. The user named in the request itself is
ignored.
"""

import errno
import time

import structlog

from flurm.node.bcast import resolve_bcast_path
from flurm.node.daemon import allocation_check, job_user
from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S, Response, RpcExchange, rc_response
from flurm.node.daemon.user_file_ops import request_file_op
from flurm.slurm import name_service
from flurm.slurm.launch.filenames import MAX_PATH_LENGTH
from flurm.slurm.launch.spec import StepKey
from protocol.auth import CredentialError, ForgedCredential, MalformedCredential
from protocol.constants import BroadcastFlag, Compression
from protocol.credential import verify_sbcast_credential
from protocol.errno import Errno
from protocol.hostlist import HostlistError, contains
from protocol.messages.credentials import SbcastCredential
from protocol.messages.launch import FileBcast

MAX_BLOCK_BYTES = 1 << 28

_WITH_LIBRARIES = BroadcastFlag.EXE | BroadcastFlag.SO

log = structlog.get_logger(__name__)


def credential_uid(exchange: RpcExchange, system: NodeSystem) -> int | None:
    """Return the user named in the request's sbcast credential, or None if the credential is invalid."""
    credential = _verify_credential(exchange, system)
    return None if credential is None else credential.id.uid or credential.uid


def handle_file_bcast(exchange: RpcExchange, system: NodeSystem) -> Response:
    """Write one block of an sbcast file as its user and reply with the result."""
    record: FileBcast = exchange.record
    credential = _verify_credential(exchange, system)
    if credential is None:
        return rc_response(Errno.ESLURMD_INVALID_JOB_CREDENTIAL)
    job_user.check_job_user(credential, system.env.authority)
    path, size = record.fname or "", record.uncomp_len if record.compress else len(record.block)
    if not path.startswith("/") or len(path) > MAX_PATH_LENGTH or size > MAX_BLOCK_BYTES:
        return rc_response(errno.EINVAL)
    if record.compress not in (Compression.OFF, Compression.LZ4) or record.flags & _WITH_LIBRARIES:
        return rc_response(Errno.ESLURM_NOT_SUPPORTED)
    settings, identity = system.env.settings, credential.id
    step = StepKey(credential.job_id or credential.step.job_id, 0, credential.step_id or credential.step.step_id)
    uid, gid = identity.uid or credential.uid, identity.gid or credential.gid
    component_id = _private_dirs_job_id(step.job_id, uid, system) if settings.private_dirs else step.job_id
    if component_id is None:
        return rc_response(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR)
    if component_id == allocation_check.NO_LOCAL_COMPONENT:
        return rc_response(Errno.ESLURMD_CREDENTIAL_REVOKED)
    request = {
        "do": "write",
        "for_job": component_id,
        "uid": uid,
        "gid": gid,
        "gids": list(identity.gids or credential.gids or name_service.identity_of(uid, gid).gids),
        "path": resolve_bcast_path(path, step.job_id, step.step, settings.node_name),
        "offset": record.block_offset,
        "size": size,
        "is_packed": record.compress == Compression.LZ4,
        "is_first": record.block_no == 1,
        "is_last": bool(record.flags & BroadcastFlag.LAST_BLOCK),
        "replaces": bool(record.flags & BroadcastFlag.FORCE),
        "mode": record.modes & 0o777,
        "times": [record.atime, record.mtime] if record.mtime else [],
    }
    return rc_response(request_file_op(request, system, record.block)[0])


def _private_dirs_job_id(job_id: int, uid: int, system: NodeSystem) -> int | None:
    """Return the ID of the job whose private directories receive a broadcast file.

    For a heterogeneous job, the credential names only the first component. If this node does not know its own component
    yet, return the result of `flurm.node.daemon.allocation_check.query_local_component`.
    """
    component_id: int = system.call(m.STEPS, m.ResolveComponent(job_id, uid), CALL_TIMEOUT_S)
    if system.call(m.STEPS, m.GetJobOwner(component_id), CALL_TIMEOUT_S) is not None:
        return component_id
    return allocation_check.query_local_component(job_id, system)


def _verify_credential(exchange: RpcExchange, system: NodeSystem) -> SbcastCredential | None:
    """Return the request's sbcast credential, or None if it is forged, expired or for other nodes."""
    record: FileBcast = exchange.record
    authority, settings, now_s = system.env.authority, system.env.settings, time.time()
    # A large file can take longer than MUNGE's five minutes, so rely on the credential's own signed expiry time.
    signed_s = now_s if record.cred.token else record.cred.ctime
    try:
        if authority.trusts_unsigned_launches:
            credential = record.cred
        elif authority.launch_key is None:
            raise MalformedCredential("this node has no key to verify job credentials")
        else:
            credential = verify_sbcast_credential(
                record.cred,
                exchange.frame.version,
                authority.launch_key,
                signed_s,
                signer_uids=settings.trusted_uids,
                reader_uids=authority.reader_uids,
            )
        if credential.expiration < now_s or not contains(credential.nodes, settings.node_name):
            raise ForgedCredential(
                f"the sbcast credential has expired or is for other nodes (nodes {credential.nodes}, expiry time "
                f"{credential.expiration})"
            )
    except (CredentialError, HostlistError) as error:
        log.error("invalid sbcast credential; refusing the file", uid=exchange.identity.uid, reason=str(error))
        return None
    return job_user.translate_credential(credential, authority)
