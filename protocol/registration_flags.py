"""Flags that describe flurmd, in the fields of a node registration that Slurm leaves unused."""

FLURMD_FLAG = 0x8000
"""Registration flag: the daemon is flurmd."""
CONFINEMENT_FLAGS = {"devices": 0x4000, "memory": 0x2000}
"""Registration flags for the resources that the daemon has the kernel constrain."""
NO_CONTACT_FLAG = 0x1000
"""Registration flag: the daemon registers only because no controller has contacted it for a heartbeat interval."""
SUPERVISION_FLAG = 0x0800
"""Registration flag: the daemon implements the options in `flurm.slurm.launch.run_options`."""
CODE_FLAG = 0x0400
"""Registration flag: the daemon unpacks code snapshots."""
COPIES_FLAG = 0x0010
"""Registration flag: the daemon restores the copy of a job's directory."""
INPUT_PLACES_FLAG = 0x0020
"""Registration flag: the daemon continues jobs, and takes --from with a target, an array or --now.

A controller of release 0.5.0 gives no such job to a node without it.
"""
IMAGES_FLAG, GPU_IMAGES_FLAG = 0x0200, 0x0100
"""Registration flags: the node has a working container runtime, and that runtime can pass GPUs to a container."""
TLS_FLAG = 0x0080
"""Registration flag: the daemon accepts TLS."""
PARTITIONS_KEY = "Partitions"
"""The key under which a dynamic node lists the partitions that it joins."""
