"""The use that a run has made of its GPUs, from the accounting records of its steps."""

from collections.abc import Iterable, Mapping

from flurm.slurm.tres import parse_amounts

GPU_TRES_NAMES = ("gres/gpu", "gres/gpumem", "gres/gpuutil")
StepUsage = tuple[str | None, int, str | None]
"""A step's name, its run time and the TRES string of its total usage."""


def measure_run(
    tres_alloc: str | None,
    elapsed_s: int,
    steps: Iterable[StepUsage],
    tres_ids: Mapping[str, int],
) -> tuple[int, int] | None:
    """Return a run's mean utilization per GPU and its peak GPU memory in MiB, or None if they are incomplete."""
    gpu, memory, utilization = (tres_ids.get(name, 0) for name in GPU_TRES_NAMES)
    usages = [(step_s, parse_amounts(used)) for name, step_s, used in steps if name != "extern"]
    measured = [(step_s, used) for step_s, used in usages if used.get(utilization, -1) >= 0]
    gpus, run_s = parse_amounts(tres_alloc).get(gpu), max(1, elapsed_s)
    # A long step that reported nothing may have done all the work.
    if not gpus or not measured or sum(step_s for step_s, used in usages if not used) > run_s / 10:
        return None
    busy = sum(max(1, step_s) * used[utilization] for step_s, used in measured)
    return min(100, round(busy / run_s / gpus)), max(0, *(used.get(memory, 0) for _, used in measured)) >> 20
