"""Who may ask a node daemon for what.

Root, SlurmUser and the user that the daemon runs as may ask for everything: a controller is one of them. Others are
refused with the numbers that slurmd 22.05 and 24.11 were seen to give.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Collection

from protocol.errno import Errno

__all__ = ["Who", "refusal"]


class Who(enum.Enum):
    """Who may make a request."""

    CONTROLLER = "root, SlurmUser and the user that the daemon runs as"
    DAEMON = "the same, though it is no controller that asks"
    OWNER = "those, and the owner of the job that it is about"
    HOLDER = "those, and the user for whom a controller has signed the launch credential that it carries"
    ANYBODY = "whoever has a valid credential"


def refusal(who: Who, uid: int, trusted_uids: Collection[int], owner_of_job: Callable[[], int | None]) -> Errno | None:
    """The number that a request of `uid` is refused with, None where it may be made.

    `owner_of_job` is asked only where it matters; None: nothing of the job is here, or nobody has signed for one.
    """
    if uid in trusted_uids or who is Who.ANYBODY:
        return None
    if who in (Who.CONTROLLER, Who.DAEMON):
        return Errno.ESLURM_USER_ID_MISSING
    owner = owner_of_job()
    if owner is None:
        return Errno.ESLURMD_INVALID_JOB_CREDENTIAL if who is Who.HOLDER else Errno.ESLURM_INVALID_JOB_ID
    return None if owner == uid else Errno.ESLURM_USER_ID_MISSING
