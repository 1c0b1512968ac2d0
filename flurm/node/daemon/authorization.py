"""Authorization of requests to flurmd.

Root, SlurmUser and flurmd's own user may make any request; a controller runs as one of them. Other users are refused
with the error codes observed from slurmd 22.05 and 24.11.
"""

import enum
from collections.abc import Callable, Collection, Mapping
from typing import Any

from flurm.slurm.sanitize import sanitize_text
from flurm.util.user_names import is_same_user
from protocol.auth.identity import Identity
from protocol.errno import Errno


class RpcAccess(enum.Enum):
    """The users who may make a type of request to flurmd."""

    CONTROLLER = "a controller running as a trusted user: root, SlurmUser or flurmd's own user"
    DAEMON = "a trusted user that need not be a controller"
    OWNER = "a trusted user or the job's owner"
    CREDENTIAL_HOLDER = "a trusted user or the user named in the request's signed credential"
    ANYBODY = "any authenticated user"


def authorization_error(
    access: RpcAccess, uid: int, trusted_uids: Collection[int], owner_of_job: Callable[[], int | None]
) -> Errno | None:
    """Return the error code that refuses a request from `uid`, or None if it is allowed.

    `owner_of_job` is called only if needed. It returns None for an unknown job or an invalid credential.
    """
    if uid in trusted_uids or access is RpcAccess.ANYBODY:
        return None
    if access in (RpcAccess.CONTROLLER, RpcAccess.DAEMON):
        return Errno.ESLURM_USER_ID_MISSING
    owner = owner_of_job()
    if owner is None:
        return (
            Errno.ESLURMD_INVALID_JOB_CREDENTIAL
            if access is RpcAccess.CREDENTIAL_HOLDER
            else Errno.ESLURM_INVALID_JOB_ID
        )
    return None if owner == uid else Errno.ESLURM_USER_ID_MISSING


def recorded_owner(record: Mapping[str, Any] | None, caller: Identity) -> int | None:
    """Return the uid in a spooled record of a job. To another user with that uid, the record does not exist."""
    if record is None:
        return None
    is_foreign = record["uid"] == caller.uid and not is_same_user(sanitize_text(record.get("user", "")), caller.name)
    return None if is_foreign else int(record["uid"])
