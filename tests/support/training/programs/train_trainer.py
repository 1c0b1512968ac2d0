"""Hugging Face's Trainer, with its just-in-time checkpoint on SIGTERM."""

from pathlib import Path

import torch
from common import BATCH_SIZE, SAVE_INTERVAL, STEPS, Progress, make_dataset, make_model, options
from transformers import Trainer, TrainerCallback, TrainingArguments
from transformers.trainer_utils import get_last_checkpoint


class Regression(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = make_model()

    def forward(self, inputs, labels):
        return {"loss": torch.nn.functional.mse_loss(self.layers(inputs), labels)}


class Report(TrainerCallback):
    def on_train_begin(self, args, state, control, **_):
        self.progress = Progress(state.global_step)

    def on_step_end(self, args, state, control, **_):
        self.progress.trained(state.global_step)

    def on_save(self, args, state, control, **_):
        self.progress.saved(state.global_step)

    def on_train_end(self, args, state, control, model, **_):
        if state.global_step == STEPS:
            self.progress.finished(model)


def make_trainer(*, enable_jit_checkpoint):
    args = TrainingArguments(
        "out",
        max_steps=STEPS,
        per_device_train_batch_size=BATCH_SIZE,
        save_steps=SAVE_INTERVAL,
        save_total_limit=2,
        enable_jit_checkpoint=enable_jit_checkpoint,
        use_cpu=True,
        disable_tqdm=True,
    )
    dataset = [{"inputs": inputs, "labels": labels} for inputs, labels in make_dataset(200)]
    return Trainer(Regression(), args, train_dataset=dataset, callbacks=[Report()])


def train(trainer):
    trainer.train(resume_from_checkpoint=get_last_checkpoint("out") if Path("out").is_dir() else None)


if __name__ == "__main__":
    train(make_trainer(enable_jit_checkpoint=options.saves_on_sigterm))
