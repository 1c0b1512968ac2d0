"""REQUEST_FILE_BCAST: a block of a file that sbcast or `srun --bcast` sends to the nodes of a job.

Its credential says whose the file is and for which nodes; a controller has signed it, as with `srun_launch`. Whom the
request itself names does not count.
"""

from __future__ import annotations

import errno
import time

import structlog

from actors.node_daemon import messages as m
from actors.node_daemon import wanted
from actors.node_daemon.environment import NodeSystem
from actors.node_daemon.errands import have_done
from actors.node_daemon.exchange import CALL_TIMEOUT_S, Exchange, Response, code
from flurm.bridge import users
from flurm.node.bcast import file_in
from flurm.node.filenames import LONGEST_NAME
from flurm.node.spec import StepKey
from protocol.auth import CredentialError, ForgedCredential, MalformedCredential
from protocol.constants import BroadcastFlag, Compression
from protocol.credential import open_sbcast_credential
from protocol.errno import Errno
from protocol.hostlist import HostlistError, contains
from protocol.messages.credentials import SbcastCredential
from protocol.messages.launch import FileBcast

__all__ = ["holder", "take_block"]

LARGEST_BLOCK = 1 << 28

_WITH_LIBRARIES = BroadcastFlag.EXE | BroadcastFlag.SO

log = structlog.get_logger(__name__)


def holder(exchange: Exchange, system: NodeSystem) -> int | None:
    """The user of the file that a request's credential is for; None where no controller has signed it."""
    credential = _proven(exchange, system)
    return None if credential is None else credential.id.uid or credential.uid


def take_block(exchange: Exchange, system: NodeSystem) -> Response:
    """Have a block written by its user, and say what came of it."""
    record: FileBcast = exchange.record
    credential = _proven(exchange, system)
    if credential is None:
        return code(Errno.ESLURMD_INVALID_JOB_CREDENTIAL)
    path, size = record.fname or "", record.uncomp_len if record.compress else len(record.block)
    if not path.startswith("/") or len(path) > LONGEST_NAME or size > LARGEST_BLOCK:
        return code(errno.EINVAL)
    if record.compress not in (Compression.OFF, Compression.LZ4) or record.flags & _WITH_LIBRARIES:
        return code(Errno.ESLURM_NOT_SUPPORTED)
    settings, identity = system.env.settings, credential.id
    step = StepKey(credential.job_id or credential.step.job_id, 0, credential.step_id or credential.step.step_id)
    uid, gid = identity.uid or credential.uid, identity.gid or credential.gid
    part = _whose_folders(step.job_id, uid, system) if settings.private_dirs else step.job_id
    if part is None:
        return code(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR)
    if part == wanted.NO_PART:
        return code(Errno.ESLURMD_CREDENTIAL_REVOKED)
    order = {
        "do": "write",
        "for_job": part,
        "uid": uid,
        "gid": gid,
        "gids": list(identity.gids or credential.gids or users.identity_of(uid, gid).gids),
        "path": file_in(path, step.job_id, step.step, settings.node_name),
        "offset": record.block_offset,
        "size": size,
        "is_packed": record.compress == Compression.LZ4,
        "is_first": record.block_no == 1,
        "is_last": bool(record.flags & BroadcastFlag.LAST_BLOCK),
        "replaces": bool(record.flags & BroadcastFlag.FORCE),
        "mode": record.modes & 0o777,
        "times": [record.atime, record.mtime] if record.mtime else [],
    }
    return code(have_done(order, system, record.block)[0])


def _whose_folders(job_id: int, uid: int, system: NodeSystem) -> int | None:
    """The job whose private folders a file goes to: a credential names the first part of a heterogeneous job for all.

    A block may be here before this node has heard of its own part; then it is as `wanted.part_on_this_node` says.
    """
    known: int = system.call(m.STEPS, m.PartOf(job_id, uid), CALL_TIMEOUT_S)
    if system.call(m.STEPS, m.OwnerOf(known), CALL_TIMEOUT_S) is not None:
        return known
    return wanted.part_on_this_node(job_id, system)


def _proven(exchange: Exchange, system: NodeSystem) -> SbcastCredential | None:
    """The request's credential; None where it is for other nodes, too old, or signed by no controller."""
    record: FileBcast = exchange.record
    authority, settings, now_s = system.env.authority, system.env.settings, time.time()
    # A large file takes longer than MUNGE's five minutes: what the signature covers names its own end.
    signed_s = now_s if record.cred.token else record.cred.ctime
    try:
        if authority.believes_launches:
            credential = record.cred
        elif authority.launch_key is None:
            raise MalformedCredential("this node has no key to verify job credentials")
        else:
            credential = open_sbcast_credential(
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
    return credential
