"""The description of a job from outside the cluster.

This computer's uid, directory, variables and resource limits mean nothing on a node. The job gets the user's account,
home directory and login environment there instead.
"""

import os
import posixpath
import re
import socket
import time

from flurm.client.sbatch.environment import exported_env, option_env
from flurm.client.sbatch.request import Options, Script, build_base_description
from protocol.constants import NO_VAL, JobFlag
from protocol.gateway import Account
from protocol.messages.job_submit import JobDescription


def build_remote_description(options: Options, script: Script, submit_line: str, account: Account) -> JobDescription:
    """Build the complete job description. `--export` passes only the variables that it names. Raises CommandError."""
    work_dir = posixpath.join(account.home, re.sub("^~(/+|$)", "", options.get("chdir") or "")).rstrip("/") or "/"
    names = re.sub(r"(?i)(^|,)ALL(?=,|$)", "", options.get("export") or "")
    options = {name: value for name, value in options.items() if name != "export"} | {"chdir": work_dir}
    job = build_base_description(options, script, submit_line, time.time())
    job.user_id, job.group_id, job.alloc_sid = account.uid, NO_VAL, 0
    own = {name: value for name, value in os.environ.items() if not name.startswith(("SLURM_", "FLURM_CONF"))}
    tasks = job.num_tasks if job.bitflags & JobFlag.NTASKS_SET else None
    variables = exported_env(own, names) | option_env(options, job.name or "", tasks)
    variables |= {
        "SLURM_GET_USER_ENV": "1",
        "SLURM_SUBMIT_DIR": work_dir,
        "SLURM_SUBMIT_HOST": socket.gethostname().partition(".")[0],
    }
    job.environment = [*(f"{name}={value}" for name, value in variables.items()), *job.environment]
    return job
