"""Slurm's error codes for step launch failures.

They duplicate `protocol.errno`, which the stepd does not import in order to stay small. A test compares the two.
"""

SLURM_PLUGIN_NAME_INVALID = 1011
"""Reported when the init hook of a SPANK plugin fails, as in Slurm."""
ESLURMD_UID_NOT_FOUND = 4005
ESLURMD_SETUP_ENVIRONMENT_ERROR = 4014
ESLURMD_FORK_FAILED = 4019
ESLURMD_EXECVE_FAILED = 4020
"""Also reported when a later SPANK hook fails before the tasks are released."""
ESLURMD_IO_ERROR = 4021
"""Also the wait status of a job whose input or output cannot be opened, shown as exit code 0:53."""
