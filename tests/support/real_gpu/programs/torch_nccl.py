"""Sum a tensor over the ranks of torchrun with NCCL."""

import os

import torch
import torch.distributed as dist

torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
dist.init_process_group("nccl")
ranks = torch.ones(1, device="cuda")
dist.all_reduce(ranks)
print(f"{ranks.item():.0f} ranks took part", flush=True)
dist.destroy_process_group()
