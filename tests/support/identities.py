"""Settings that keep a test's result independent of the user who runs the tests."""

import os
import pwd

SLURM_UID = 64030
SLURM_USER_LINE = f"SlurmUser={SLURM_UID}\n"
"""For the slurm.conf of an in-memory cluster.

Without it, the user who runs the tests is the cluster's administrator, and may have the UID of a test's Alice or Bob.
"""
SHARED_CLUSTER = {"slurm_user": pwd.getpwuid(os.geteuid()).pw_name} if os.geteuid() else {}
"""The [flurm] keys that make real daemons serve all users, as root's do by default.

Unlike `owner_only`, this key is known to all releases.
"""
