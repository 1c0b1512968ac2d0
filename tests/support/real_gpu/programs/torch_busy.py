"""torch_busy.py MIB FILE: hold that much memory, and keep the GPU busy until the file exists."""

import os
import sys
from pathlib import Path

import torch

kept = torch.empty(int(sys.argv[1]) << 20, dtype=torch.uint8, device="cuda")
matrix = torch.ones(8192, 8192, device="cuda")
(matrix @ matrix).sum().item()
print(f"holding in process {os.getpid()}", flush=True)
while not Path(sys.argv[2]).exists():
    (matrix @ matrix).sum().item()
