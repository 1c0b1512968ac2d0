"""The constants that site scripts find in `slurm`."""

import errno

from protocol import constants
from protocol.constants import ALLOC_SID_ADMIN_HOLD, ALLOC_SID_USER_HOLD
from protocol.errno import Errno

SUCCESS = 0
ERROR = -1

CONSTANTS: dict[str, int] = {
    name: int(getattr(constants, name))
    for name in (
        "INFINITE", "INFINITE64", "MEM_PER_CPU", "NICE_OFFSET", "NO_VAL", "NO_VAL16", "NO_VAL64", "NO_VAL8",
        "SHARED_FORCE",
    )
    if hasattr(constants, name)
}  # fmt: skip
CONSTANTS |= {
    "SUCCESS": SUCCESS, "ERROR": ERROR, "FAILURE": ERROR,
    "ALLOC_SID_ADMIN_HOLD": int(ALLOC_SID_ADMIN_HOLD), "ALLOC_SID_USER_HOLD": int(ALLOC_SID_USER_HOLD),
    "JOB_SHARED_NONE": 0, "JOB_SHARED_OK": 1, "JOB_SHARED_USER": 2, "JOB_SHARED_MCS": 3,
}  # fmt: skip
CONSTANTS |= {
    f"{prefix}{flag.name}": int(flag)
    for kind, prefix, names in (
        (constants.JobFlag, "", ("KILL_INV_DEP", "NO_KILL_INV_DEP", "SPREAD_JOB", "USE_MIN_NODES",
                                 "GRES_DISABLE_BIND", "GRES_ENFORCE_BIND", "GRES_ALLOW_TASK_SHARING",
                                 "GRES_MULT_TASKS_PER_SHARING", "GRES_ONE_TASK_PER_SHARING", "STEPMGR_ENABLED",
                                 "EXPEDITED_REQUEUE", "SPREAD_SEGMENTS", "CONSOLIDATE_SEGMENTS")),
    )
    for flag in kind
    if flag.name in names
}  # fmt: skip
CONSTANTS |= {f"MAIL_{flag.name}": int(flag) for flag in constants.MailFlag}
CONSTANTS |= {code.name: int(code) for code in Errno}
CONSTANTS |= {
    "EINPROGRESS": errno.EINPROGRESS,
    "ESLURM_ROLLUP_IN_PROGRESS": 7015,
    "MAIL_JOB_TIME890": int(constants.MailFlag.JOB_TIME90),  # Slurm's spelling.
}
