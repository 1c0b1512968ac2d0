"""Options of Slurm's commands that FLURM's commands do not support.

They are rejected explicitly so that they are neither reported as typos nor taken as abbreviations of other options.
tests/compat/client/test_option_spellings.py checks that the list is complete.
"""

_JOB_OPTIONS = ("container-id", "context", "mem-update")
UNSUPPORTED_OPTIONS: dict[str, tuple[str, ...]] = {
    "salloc": (*_JOB_OPTIONS, "get-user-env", "gid", "uid"),
    "sattach": ("debugger-test",),
    "sbatch": (*_JOB_OPTIONS, "external"),
    "sbcast": ("exclude", "fanout", "no-allocation", "nodelist", "send-libs", "treewidth"),
    "scancel": ("admin-comment",),
    "sinfo": ("json=", "yaml="),
    "sreport": ("sort",),
    "srun": (
        *_JOB_OPTIONS, "bcast-exclude", "debugger-test", "gid", "no-allocate", "send-libs",
        "slurmd-debug", "treewidth", "uid", "wait-for-children",
    ),
    "strigger": ("front_end",),
}  # fmt: skip
"""An entry with `=` means that the option exists but does not support that value, or any value if none follows."""
UNSUPPORTED_SHORT_OPTIONS = {"sacct": "t", "sbcast": "FwZ", "sreport": "s", "srun": "Z"}
_JOB_ENV_SUFFIXES = ("CONTAINER_ID", "CONTAINER_TYPE")
UNSUPPORTED_ENV_VARS: dict[str, tuple[str, ...]] = {
    "salloc": tuple(f"SALLOC_{suffix}" for suffix in _JOB_ENV_SUFFIXES),
    "sbatch": tuple(f"SBATCH_{suffix}" for suffix in _JOB_ENV_SUFFIXES),
    "sbcast": ("SBCAST_SEND_LIBS",),
    "srun": ("SLURM_SEND_LIBS", "SRUN_CONTAINER_ID", "SRUN_CONTAINER_TYPE"),
}
"""Variables for unsupported options that affect a job's resources.

They cause a warning rather than an error, because a shell profile may set them for another cluster.
"""
