"""The options, data, pace and progress lines that the training programs share."""

import argparse
import collections
import hashlib
import time

import torch

STEPS, SAVE_INTERVAL, BATCH_SIZE = 400, 20, 4
SLOW_SAVE_S = 2

parser = argparse.ArgumentParser()
parser.add_argument("--step-seconds", type=float, default=0.5)
parser.add_argument("--no-save-on-sigterm", dest="saves_on_sigterm", action="store_false")
options = parser.parse_args()


class Progress:
    """The reports and the pace of one run. A run that has resumed takes no time, so that the test ends soon."""

    def __init__(self, first_step):
        self._is_rank_0 = not torch.distributed.is_initialized() or torch.distributed.get_rank() == 0
        # Only rank 0 sleeps, so that a signal finds the ranks at different points of a step.
        self.step_s = options.step_seconds if self._is_rank_0 and not first_step else 0
        self._report("starting after step", first_step)

    def trained(self, step):
        if self.step_s:
            self._report("trained step", step)
            time.sleep(self.step_s)

    def saving(self, step):
        self._report("saving step", step)

    def saved(self, step):
        self._report("saved step", step)

    def finished(self, model):
        weights = torch.nn.utils.parameters_to_vector(model.parameters()).detach()
        self._report("finished with weights", hashlib.sha256(weights.numpy().tobytes()).hexdigest()[:16])

    def make_ballast(self):
        """Return a part of a checkpoint that keeps its file open for as long as a large model would."""
        return _Ballast(SLOW_SAVE_S if self.step_s else 0)

    def _report(self, event, value):
        if self._is_rank_0:
            print(f"{event} {value} at {time.time():.3f}\n", end="", flush=True)


class _Ballast:
    def __init__(self, duration_s):
        self._duration_s = duration_s

    def __reduce__(self):
        time.sleep(self._duration_s)
        return collections.OrderedDict, ()


def make_model():
    torch.manual_seed(0)
    return torch.nn.Sequential(torch.nn.Linear(8, 256), torch.nn.Tanh(), torch.nn.Linear(256, 1))


def make_dataset(size):
    inputs = torch.randn(size, 8, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.TensorDataset(inputs, inputs.sum(1, keepdim=True).sin())
