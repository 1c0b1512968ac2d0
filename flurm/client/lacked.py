"""Options of Slurm's commands that FLURM's own do not have.

Each is refused as such: its user has made no slip, and it must not pass for the beginning of another, as `--threads`
would. tests/client/test_spellings.py holds that Slurm's commands have no further ones.
"""

__all__ = ["LACKED", "LACKED_LETTERS", "LACKED_VARIABLES"]

_OF_JOBS = (
    "consolidate-segments", "container-id", "container-type", "context", "mem-update", "resources", "resv-ports",
    "segment", "spread-segments", "stepmgr",
)  # fmt: skip
LACKED: dict[str, tuple[str, ...]] = {
    "salloc": (*_OF_JOBS, "get-user-env", "gid", "uid"),
    "sattach": ("debugger-test",),
    "sbatch": (*_OF_JOBS, "external", "requeue=expedite"),
    "sbcast": ("exclude", "fanout", "no-allocation", "nodelist", "send-libs", "treewidth"),
    "scancel": ("admin-comment",),
    "sinfo": ("json=", "yaml="),
    "sreport": ("sort",),
    "srun": (
        *_OF_JOBS, "accel-bind", "async", "bcast-exclude", "compress", "debugger-test", "external-launcher", "gid",
        "ignore-signals", "msg-timeout", "no-allocate", "parsable", "send-libs", "slurmd-debug", "threads", "treewidth",
        "uid", "wait-for-children",
    ),
    "strigger": ("front_end",),
}  # fmt: skip
"""With `=` the option is there, and lacks that value, or all values."""
LACKED_LETTERS = {"sacct": "t", "sbcast": "FwZ", "sreport": "s", "srun": "TZ"}
_VARIABLES_OF_JOBS = ("CONSOLIDATE_SEGMENTS", "CONTAINER_ID", "CONTAINER_TYPE", "SEGMENT_SIZE", "SPREAD_SEGMENTS")
LACKED_VARIABLES: dict[str, tuple[str, ...]] = {
    "salloc": tuple(f"SALLOC_{each}" for each in _VARIABLES_OF_JOBS),
    "sbatch": tuple(f"SBATCH_{each}" for each in _VARIABLES_OF_JOBS),
    "sbcast": ("SBCAST_SEND_LIBS",),
    "srun": ("SLURM_RESV_PORTS", "SLURM_SEND_LIBS", "SRUN_CONTAINER_ID", "SRUN_CONTAINER_TYPE", "SRUN_SEGMENT_SIZE"),
}
"""What stands for those that change what a job gets. They are warned of, not refused: a profile may set them for
another cluster."""
