"""Assignment of a step's GRES devices to its tasks on a node: srun's --gpu-bind, --tres-bind and --accel-bind."""

import re
from collections.abc import Sequence

from protocol.field_constants import AccelBind

_ACCELERATORS = {"gpu": AccelBind.CLOSEST_GPU, "nic": AccelBind.CLOSEST_NIC}
_NUMBER = re.compile(r"(0x[0-9a-f]{1,256}|[0-9]{1,9})(?:\*([0-9]{1,4}))?")


def bind_spec_for(name: str, text: str | None) -> str:
    """Return the --tres-bind setting for one GRES, such as `closest` in `gres/gpu:closest+gres/nic:none`."""
    entries = (entry.removeprefix("gres/").partition(":") for entry in re.split(r"[+;]", text or ""))
    return next((bind_spec.lower() for gres_name, _, bind_spec in entries if gres_name == name), "")


def with_accel_bind(tres_bind: str | None, flags: int) -> str:
    """Add the bindings of --accel-bind to those of --tres-bind, which take precedence."""
    mode = "verbose,closest" if flags & AccelBind.VERBOSE else "closest"
    implied = (f"gres/{name}:{mode}" for name, flag in _ACCELERATORS.items() if flags & flag)
    return "+".join(filter(None, (tres_bind, *implied)))


def bind_devices(
    bind_spec: str,
    device_cores: Sequence[int],
    task_cores: Sequence[int],
    numbers: Sequence[int],
    shares: Sequence[int] = (),
) -> list[list[int]]:
    """Return the indexes of the GRES devices that --gpu-bind or --tres-bind gives to each task.

    `device_cores` and `task_cores` are core masks, with 0 for any core. `numbers` are the device numbers that maps and
    masks refer to. A task whose entry names none of the step's devices gets none. `shares` has the amount on each
    device if the GRES is shards or MPS.
    """
    mode, _, argument = re.sub(r"^(verbose,)?([\w.-]+:(?=per_task))?", "", bind_spec).partition(":")
    all_devices = list(range(len(device_cores)))
    near = [
        [index for index in all_devices if (device_cores[index] or -1) & (cores or -1)] or all_devices
        for cores in task_cores
    ]
    values = _parse_numbers(argument, len(task_cores))
    match mode.removesuffix("_gpu") if values or mode == "closest" else "none":
        case "closest":
            return near
        case "single":
            return _assign_balanced(near, len(device_cores), 1, max(1, values[0]))
        case "per_task" if shares:
            return _assign_shares(near, shares, values[0])
        case "per_task":
            return _assign_balanced(near, len(device_cores), values[0], 1)
        case "map" | "mask" as kind:
            masks = values if kind == "mask" else [1 << min(value, 1024) for value in values]
            return [
                [index for index in all_devices if masks[n % len(masks)] >> numbers[index] & 1]
                for n in range(len(task_cores))
            ]
    return [all_devices] * len(task_cores)


def _parse_numbers(text: str, task_count: int) -> list[int]:
    """Expand a list such as `0*2,0x3`, with at most `task_count` entries and repetitions of each."""
    return [
        int(number, 16 if "x" in number else 10)
        for number, times in _NUMBER.findall(text)[:task_count]
        for _ in range(min(int(times or 1), task_count))
    ]


def _assign_balanced(near: list[list[int]], count: int, per_task: int, tasks_per_device: int) -> list[list[int]]:
    """Give each task `per_task` of `count` GRES devices, preferring the least used, then the nearest.

    `near` lists the devices close to each task's cores. Use is counted in groups of `tasks_per_device` tasks. Return
    each task's device indexes.
    """
    uses, assigned = [0] * count, []
    for nearby in near:
        ranked = sorted((uses[index] // tasks_per_device, index not in nearby, index) for index in range(count))
        assigned.append(sorted(index for *_, index in ranked[:per_task]))
        for index in assigned[-1]:
            uses[index] += 1
    return assigned


def _assign_shares(near: list[list[int]], shares: Sequence[int], per_task: int) -> list[list[int]]:
    """Give each task one GPU on which `per_task` of the step's shares are left, preferring the nearest."""
    remaining, assigned = list(shares), []
    for nearby in near:
        *_, best = min((-min(left, per_task), index not in nearby, index) for index, left in enumerate(remaining))
        remaining[best] -= per_task
        assigned.append([best])
    return assigned
