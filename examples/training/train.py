"""Data-parallel training on CPUs that can be killed at any moment and resumes from its last checkpoint.

train.sh starts this program with torchrun. The result does not depend on how often it was interrupted.
"""

import argparse
import os
import time
from pathlib import Path
from typing import Any

import torch
from torch import distributed, nn

RUN = int(os.environ.get("SLURM_RESTART_COUNT", "0"))


def save_checkpoint(state: dict[str, Any], path: Path) -> None:
    """Replace the checkpoint atomically, so that a crash leaves either the old one or the new one."""
    partial = path.with_suffix(f".run{RUN}.partial")
    with partial.open("wb") as file:
        torch.save(state, file)
        file.flush()
        os.fsync(file.fileno())
    partial.replace(path)
    directory = os.open(path.parent, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)


def load_checkpoint(path: Path) -> dict[str, Any] | None:
    """Return the checkpoint, if there is one. Only rank 0 reads it, because other nodes may have cached an old one."""
    shared: list[dict[str, Any] | None] = [None]
    if distributed.get_rank() == 0:
        for partial in path.parent.glob("*.partial"):
            partial.unlink()
        shared = [torch.load(path) if path.exists() else None]
    distributed.broadcast_object_list(shared)
    return shared[0]


def make_batch(step: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Return this rank's inputs and targets, which are the same whenever a step is repeated."""
    torch.manual_seed(step * distributed.get_world_size() + distributed.get_rank())
    inputs = torch.randn(64, 8)
    time.sleep(0.1)  # This stands in for reading real data, and leaves time to try out failures.
    return inputs, inputs.sin().sum(dim=1, keepdim=True)


def train(directory: Path, steps: int, checkpoint_interval: int) -> None:
    """Train from the checkpoint in `directory`, or from the beginning, until step `steps`."""
    rank, path, done = distributed.get_rank(), directory / "checkpoint.pt", 0
    torch.manual_seed(0)
    model = nn.parallel.DistributedDataParallel(nn.Sequential(nn.Linear(8, 32), nn.Tanh(), nn.Linear(32, 1)))
    optimizer = torch.optim.Adam(model.parameters(), lr=0.01)
    if state := load_checkpoint(path):
        model.module.load_state_dict(state["model"])
        optimizer.load_state_dict(state["optimizer"])
        done = state["step"]
    report(f"run {RUN} starts after step {done}")

    for step in range(done + 1, steps + 1):
        inputs, targets = make_batch(step)
        optimizer.zero_grad()
        loss = nn.functional.mse_loss(model(inputs), targets)
        loss.backward()
        optimizer.step()
        with (directory / f"rank{rank}.csv").open("a") as metrics:
            metrics.write(f"{time.time()},{RUN},{step},{loss.item()}\n")
        if rank == 0 and (heartbeat := os.environ.get("FLURM_HEARTBEAT_FILE")):
            Path(heartbeat).touch()
        if rank == 0 and (step % checkpoint_interval == 0 or step == steps):
            state = {"step": step, "model": model.module.state_dict(), "optimizer": optimizer.state_dict()}
            save_checkpoint(state, path)
            report(f"run {RUN} saved step {step}")
    report(f"finished with checksum {sum(weights.sum().item() for weights in model.parameters())}")


def report(message: str) -> None:
    """Print a message once for all ranks."""
    if distributed.get_rank() == 0:
        print(message, flush=True)


def main() -> None:
    """Parse the arguments, connect to the other ranks and train."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="the directory for checkpoints and metrics")
    parser.add_argument("--steps", type=int, default=200)
    parser.add_argument("--checkpoint-interval", type=int, default=10)
    args = parser.parse_args()
    args.directory.mkdir(parents=True, exist_ok=True)
    distributed.init_process_group("gloo")
    train(args.directory, args.steps, args.checkpoint_interval)
    distributed.barrier()
    distributed.destroy_process_group()


if __name__ == "__main__":
    main()
