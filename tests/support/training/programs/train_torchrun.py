"""PyTorch's tutorial on fault-tolerant DDP. On SIGTERM, both ranks stop, and rank 1 exits while rank 0 saves."""

import signal
import threading
from pathlib import Path

import torch
import torch.distributed as dist
from common import BATCH_SIZE, SAVE_INTERVAL, STEPS, Progress, make_dataset, make_model, options


def is_set_on_any_rank(event):
    dist.all_reduce(count := torch.tensor(int(event.is_set())))
    return count.item() > 0


def main():
    stop = threading.Event()
    if options.saves_on_sigterm:
        signal.signal(signal.SIGTERM, lambda *_: stop.set())
    dist.init_process_group("gloo")

    model = make_model()
    optimizer, step = torch.optim.Adam(model.parameters()), 0
    if Path("snapshot.pt").exists():
        snapshot = torch.load("snapshot.pt")
        model.load_state_dict(snapshot["model"])
        optimizer.load_state_dict(snapshot["optimizer"])
        step = snapshot["step"]
    replica, progress = torch.nn.parallel.DistributedDataParallel(model), Progress(step)

    dataset = make_dataset(STEPS * BATCH_SIZE * dist.get_world_size())
    is_stopping = False
    while step < STEPS and not is_stopping:
        offset = (step * dist.get_world_size() + dist.get_rank()) * BATCH_SIZE
        inputs, targets = dataset[offset : offset + BATCH_SIZE]
        optimizer.zero_grad()
        torch.nn.functional.mse_loss(replica(inputs), targets).backward()
        optimizer.step()
        progress.trained(step := step + 1)
        is_stopping = is_set_on_any_rank(stop)
        if dist.get_rank() == 0 and (is_stopping or step % SAVE_INTERVAL == 0):
            progress.saving(step)
            state = {"step": step, "model": model.state_dict(), "optimizer": optimizer.state_dict()}
            torch.save(state | {"ballast": progress.make_ballast()}, "snapshot.pt")
            progress.saved(step)
    if step == STEPS:
        progress.finished(model)
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
