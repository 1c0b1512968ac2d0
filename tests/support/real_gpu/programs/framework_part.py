"""framework_part.py torch|jax MIB DIRECTORY: compute a little, and then take all the GPU memory that it can get.

It allocates blocks of MIB once the directory has the file "fill", and keeps them until it has the file "end".
"""

import os
import sys
import time
from pathlib import Path

framework, block_mib, directory = sys.argv[1], int(sys.argv[2]), Path(sys.argv[3])
if framework == "torch":
    import torch

    def ones(*shape):
        return torch.ones(shape, device="cuda")
else:
    import jax
    import jax.numpy as jnp

    assert jax.default_backend() == "gpu", "this JAX has no CUDA plugin"

    def ones(*shape):
        return jnp.ones(shape).block_until_ready()


def wait_for(name):
    while not (directory / name).exists():
        time.sleep(0.05)


assert (ones(100, 100) @ ones(100, 100)).sum().item() == 100**3
print(f"computed in process {os.getpid()}", flush=True)
wait_for("fill")
blocks = []
try:
    while True:
        blocks.append(ones(block_mib, 1 << 18))
except (RuntimeError, ValueError) as error:
    print(f"allocated {len(blocks) * block_mib} MiB before {type(error).__name__}", flush=True)
wait_for("end")
