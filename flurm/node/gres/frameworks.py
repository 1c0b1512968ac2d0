"""The variables that keep JAX, TensorFlow and PyTorch within a job's part of a GPU.

Without them, JAX takes three quarters of a GPU at its first operation and TensorFlow nearly all of it, while PyTorch
keeps what it has once used until the GPU is full.
"""

from flurm.slurm.gres_device import GresDevice
from flurm.slurm.launch.default_variables import DefaultVariable

CONTEXT_MIB = 768
"""The memory that a process needs beside its framework's allocations, for the CUDA context and the kernels."""
UNKNOWN_SIZE_MIB = 8192
"""The size assumed for a GPU that does not report one. A small size leaves more room for the context."""


def framework_defaults(gpu: GresDevice, fraction: float) -> tuple[DefaultVariable, ...]:
    """Return the variables for a job that has this fraction of a GPU."""
    context_fraction = CONTEXT_MIB / (gpu.memory_mib or UNKNOWN_SIZE_MIB)
    limit = f"{max(fraction - context_fraction, fraction / 2):.4f}"
    return (
        # Several processes of one job could not each take the whole part in advance.
        DefaultVariable("XLA_PYTHON_CLIENT_PREALLOCATE", "false"),
        DefaultVariable("XLA_PYTHON_CLIENT_MEM_FRACTION", limit, aliases=("XLA_CLIENT_MEM_FRACTION",)),
        DefaultVariable("TF_FORCE_GPU_ALLOW_GROWTH", "true"),
        # The name selects the versions. PyTorch knows this key since 2.10, and rejected it in PYTORCH_CUDA_ALLOC_CONF
        # before. 2.9 skips unknown keys in PYTORCH_ALLOC_CONF, and older versions do not read that variable.
        DefaultVariable(
            "PYTORCH_ALLOC_CONF",
            f"per_process_memory_fraction:{limit}",
            aliases=("PYTORCH_CUDA_ALLOC_CONF", "PYTORCH_HIP_ALLOC_CONF"),
            is_list_entry=True,
        ),
    )
