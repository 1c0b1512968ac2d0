"""torch_loader.py MIB: read a data set of that size through six forked workers and pinned memory.

The sum of the processes' resident sizes is seven times the data set.
"""

import sys
import time

import torch

MIN_DURATION_S = 4
"""Without cgroups, memory is only checked every second."""

if __name__ == "__main__":
    rows = torch.ones(int(sys.argv[1]), 1 << 18)
    loader = torch.utils.data.DataLoader(
        rows, 4, num_workers=6, pin_memory=True, persistent_workers=True, multiprocessing_context="fork"
    )
    end_s = time.monotonic() + MIN_DURATION_S
    while True:
        total = sum(batch.cuda(non_blocking=True)[:, 0].sum().item() for batch in loader if batch.is_pinned())
        if time.monotonic() > end_s:
            break
    print(f"read {total:.0f} MiB")
