"""Plain PyTorch with DataLoader workers. On SIGTERM, it finishes its epoch, saves in place and exits with 0."""

import signal
import threading
from pathlib import Path

import torch
from common import BATCH_SIZE, SAVE_INTERVAL, STEPS, Progress, make_dataset, make_model, options

STEPS_PER_EPOCH = 5


def main():
    stop = threading.Event()
    if options.saves_on_sigterm:
        signal.signal(signal.SIGTERM, lambda *_: stop.set())

    model = make_model()
    optimizer, step = torch.optim.Adam(model.parameters()), 0
    if Path("checkpoint.pt").exists():
        checkpoint = torch.load("checkpoint.pt")
        model.load_state_dict(checkpoint["model"])
        optimizer.load_state_dict(checkpoint["optimizer"])
        step = checkpoint["step"]
    progress = Progress(step)

    dataset = make_dataset(STEPS_PER_EPOCH * BATCH_SIZE)
    loader = torch.utils.data.DataLoader(dataset, BATCH_SIZE, num_workers=2, persistent_workers=True)
    while step < STEPS:
        for inputs, targets in loader:
            optimizer.zero_grad()
            torch.nn.functional.mse_loss(model(inputs), targets).backward()
            optimizer.step()
            progress.trained(step := step + 1)
        is_last_epoch = stop.is_set()
        if is_last_epoch or step % SAVE_INTERVAL == 0:
            progress.saving(step)
            state = {"step": step, "model": model.state_dict(), "optimizer": optimizer.state_dict()}
            torch.save(state | {"ballast": progress.make_ballast()}, "checkpoint.pt")
            progress.saved(step)
        if is_last_epoch:
            return
    progress.finished(model)


if __name__ == "__main__":
    main()
