"""The Trainer on several ranks, with the manual's callback in place of the just-in-time checkpoint."""

import signal

from train_trainer import make_trainer, train
from transformers import TrainerCallback


class SaveOnSigterm(TrainerCallback):
    def __init__(self, accelerator):
        self.accelerator = accelerator
        signal.signal(signal.SIGTERM, lambda *_: accelerator.set_trigger())

    def on_step_end(self, args, state, control, **_):
        if self.accelerator.check_trigger():
            control.should_save = control.should_training_stop = True


if __name__ == "__main__":
    trainer = make_trainer(enable_jit_checkpoint=False)
    trainer.add_callback(SaveOnSigterm(trainer.accelerator))
    train(trainer)
