"""Where the points of a curve belong when its steps go back.

If the epoch goes on, the steps are counted within epochs, and the curve goes on to the right. Otherwise the job has
resumed from a checkpoint, and the abandoned steps give way to the repeated ones.

Without epochs, a return to the very first step can be either. The curve goes on, and the earlier passes are dropped
only when the new one gets longer than they were, which shows that they had been cut short.
"""

from collections.abc import Iterator, Sequence

from protocol.curve_buckets import add_points, drop_before, drop_from
from protocol.curves import Curve, StepCounter

MIN_BUCKETS_PER_RUN = 8
MAX_EPOCHS = 500
"""The number of epochs whose offsets are kept. A resume from an older one counts its steps from the curve's start."""


def add_steps(
    curve: Curve, steps: Sequence[float], epochs: Sequence[float | None], values: list[float], first_step: float
) -> None:
    """Add one or more points. `first_step` is where the file's steps began."""
    counter = curve.counter = curve.counter or StepCounter(steps[0], epochs[0])
    start = 0
    for index in _list_turns(counter, steps, epochs):
        _add_stretch(curve, counter, steps[start:index], values[start:index])
        _turn(curve, counter, steps[index], epochs[index], values[index], first_step)
        start = index
    _add_stretch(curve, counter, steps[start:], values[start:])


def _list_turns(counter: StepCounter, steps: Sequence[float], epochs: Sequence[float | None]) -> Iterator[int]:
    """Yield the index of each point that may not simply follow the last one. The caller updates `counter` meanwhile."""
    all_steps = [counter.step, *steps]
    if all_steps == sorted(all_steps) and epochs.count(counter.epoch) == len(epochs) and not counter.longest_pass:
        return  # This is the usual case, and several times faster than the loop.
    for index, (last_step, step, epoch) in enumerate(zip(all_steps, steps, epochs, strict=False)):
        if step < last_step or epoch != counter.epoch or 0 < counter.longest_pass < step:
            yield index


def _add_stretch(curve: Curve, counter: StepCounter, steps: Sequence[float], values: Sequence[float]) -> None:
    if steps:
        add_points(curve, [counter.offset + step for step in steps] if counter.offset else steps, values)
        counter.step = steps[-1]
        counter.points_since_rewind += len(steps)


def _turn(curve: Curve, counter: StepCounter, step: float, epoch: float | None, value: float, first: float) -> None:
    last_epoch, goes_back = counter.epoch, step < counter.step
    if epoch is None or last_epoch is None:
        if goes_back and step <= first:
            counter.longest_pass, counter.pass_start = max(counter.longest_pass, counter.step), (step, value)
            _begin_pass(counter, step)
        elif goes_back:
            _rewind(curve, counter, step)
        elif 0 < counter.longest_pass < step:
            _drop_earlier_passes(curve, counter)
    elif epoch > last_epoch and (goes_back or step <= curve.first[0]):
        _begin_pass(counter, step)
        counter.epoch_offsets = [*counter.epoch_offsets, (epoch, counter.offset)][-MAX_EPOCHS:]
    elif goes_back or epoch < last_epoch:
        counter.epoch_offsets = [(known, offset) for known, offset in counter.epoch_offsets if known <= epoch]
        counter.offset = counter.epoch_offsets[-1][1] if counter.epoch_offsets else 0
        _rewind(curve, counter, step)
    counter.epoch = last_epoch if epoch is None else epoch


def _rewind(curve: Curve, counter: StepCounter, step: float) -> None:
    # Several ranks that write one file go back a little all the time, which must not eat the curve.
    is_frequent = counter.points_since_rewind < MIN_BUCKETS_PER_RUN * curve.stride
    drop_from(curve, counter.offset + step, keeps_mixed=is_frequent)
    counter.points_since_rewind = 0


def _begin_pass(counter: StepCounter, step: float) -> None:
    counter.offset += counter.step + max(0, 1 - step)  # Steps count from 0 or from 1.


def _drop_earlier_passes(curve: Curve, counter: StepCounter) -> None:
    drop_before(curve, counter.offset + counter.pass_start[0], counter.offset)
    curve.first, counter.offset, counter.longest_pass = counter.pass_start, 0, 0
