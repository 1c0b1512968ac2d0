"""Accelerate's example of checkpointing. On SIGTERM, a trigger stops all ranks, which save and exit with 143."""

import signal
import sys
from pathlib import Path

import torch
from accelerate import Accelerator
from common import BATCH_SIZE, SAVE_INTERVAL, STEPS, Progress, make_dataset, make_model, options


def main():
    accelerator = Accelerator(cpu=True)
    if options.saves_on_sigterm:
        signal.signal(signal.SIGTERM, lambda *_: accelerator.set_trigger())

    model = make_model()
    loader = torch.utils.data.DataLoader(make_dataset(STEPS * BATCH_SIZE * accelerator.num_processes), BATCH_SIZE)
    model, optimizer, loader = accelerator.prepare(model, torch.optim.Adam(model.parameters()), loader)
    step = max((int(path.name.removeprefix("step_")) for path in Path().glob("step_*")), default=0)
    if step:
        accelerator.load_state(f"step_{step}")
    progress = Progress(step)

    for inputs, targets in accelerator.skip_first_batches(loader, step):
        optimizer.zero_grad()
        accelerator.backward(torch.nn.functional.mse_loss(model(inputs), targets))
        optimizer.step()
        progress.trained(step := step + 1)
        is_stopping = accelerator.check_trigger()
        if is_stopping or step % SAVE_INTERVAL == 0:
            progress.saving(step)
            accelerator.save_state(f"step_{step}")
            progress.saved(step)
        if is_stopping:
            sys.exit(128 + signal.SIGTERM)
    progress.finished(model)
    accelerator.end_training()


if __name__ == "__main__":
    main()
