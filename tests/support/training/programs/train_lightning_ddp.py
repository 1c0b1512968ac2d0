"""Lightning on two ranks, with the manual's callback in place of its own SIGTERM handler."""

import signal
import sys

import lightning
from train_lightning import train


class ExitOnSigterm(lightning.Callback):
    def on_train_start(self, *_):
        self.signals = []
        signal.signal(signal.SIGTERM, lambda number, _: self.signals.append(number))

    def on_train_batch_end(self, trainer, *_):
        if trainer.strategy.reduce_boolean_decision(bool(self.signals), all=False):
            sys.exit()


if __name__ == "__main__":
    train(ExitOnSigterm(), devices=2)
