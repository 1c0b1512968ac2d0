"""Script that writes the state of an older controller, which trusted the group ID sent by clients.

The state contains a held job of alice with root's group. Run it as root inside a sandbox: `older_state.py FLURM_TOML`.
"""

import hashlib
import sys
import time
from pathlib import Path

from flurm.bridge import configure
from flurm.config import load
from flurm.core.apply import apply
from flurm.core.commands import SubmitJob
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import JobSpec, Script
from flurm.storage.bootstrap import bootstrap_state_dir

SCRIPT = b"#!/bin/sh\nid\n"
ENVIRONMENT = b"PATH=/usr/bin:/bin"


def main(path: str) -> None:
    """Bootstrap the configured cluster with the held job in its state."""
    config = load(Path(path))
    now_s = int(time.time())
    script, environment = (hashlib.sha256(blob).hexdigest() for blob in (SCRIPT, ENVIRONMENT))
    spec = JobSpec(user_id=1001, group_id=0, user_name="alice")
    job = Script(
        name="claimed", digest=script, size=len(SCRIPT), environment_digest=environment, work_dir="/mnt/alice",
        std_out="/mnt/alice/older",
    )  # fmt: skip
    cluster = apply(Cluster(), configure.build_configure_command(config, now_s=now_s, keep_changes=False)).cluster
    cluster = apply(cluster, SubmitJob(now_s=now_s, spec=spec, script=job, hold=True)).cluster
    bootstrap_state_dir(Path(config.state_dir), cluster, {script: SCRIPT, environment: ENVIRONMENT})


if __name__ == "__main__":
    main(sys.argv[1])
