"""Lightning, which turns SIGTERM into an exception and saves on it."""

import lightning
import torch
from common import BATCH_SIZE, SAVE_INTERVAL, STEPS, Progress, make_dataset, make_model, options
from lightning.pytorch.callbacks import ModelCheckpoint


class Regression(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layers = make_model()

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters())

    def training_step(self, batch):
        inputs, targets = batch
        return torch.nn.functional.mse_loss(self.layers(inputs), targets)

    def on_train_start(self):
        self.progress = Progress(self.global_step)

    def on_train_batch_end(self, *_):
        if self.global_step % SAVE_INTERVAL == 0:  # The hooks of callbacks run first.
            self.progress.saved(self.global_step)
        self.progress.trained(self.global_step)

    def on_train_end(self):
        self.progress.finished(self)


def train(*callbacks, devices=1):
    saver = ModelCheckpoint(
        "checkpoints", every_n_train_steps=SAVE_INTERVAL, save_last=True, save_on_exception=options.saves_on_sigterm
    )
    trainer = lightning.Trainer(
        max_steps=STEPS, callbacks=[saver, *callbacks], accelerator="cpu", devices=devices, enable_progress_bar=False
    )
    # Lightning does not restore a DataLoader's position, so only equal batches give an undisturbed run's weights.
    dataset = [make_dataset(1)[0]] * (50 * BATCH_SIZE)
    trainer.fit(Regression(), torch.utils.data.DataLoader(dataset, BATCH_SIZE), ckpt_path="last")


if __name__ == "__main__":
    train()
