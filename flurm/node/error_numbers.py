"""Slurm's numbers for what keeps a step from running, under their names in `protocol.errno`.

A step's manager stays small, and does without that module; a test compares the two.
"""

SLURM_PLUGIN_NAME_INVALID = 1011
"""What Slurm reports where the init of a SPANK plugin has failed."""
ESLURMD_UID_NOT_FOUND = 4005
ESLURMD_SETUP_ENVIRONMENT_ERROR = 4014
ESLURMD_FORK_FAILED = 4019
ESLURMD_EXECVE_FAILED = 4020
"""Also where a later hook has failed, before the tasks were let go."""
ESLURMD_IO_ERROR = 4021
"""Also the wait status of a job whose input or output could not be opened, which is seen as exit code 0:53."""
