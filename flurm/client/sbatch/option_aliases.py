"""Translation of options from newer Slurm releases into their older equivalents.

This happens before precedence is resolved, so the same option wins however it is spelled.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from flurm.client.errors import CommandError
from flurm.client.options import ParsedOptions
from flurm.util.lazy_pattern import lazy_pattern

__all__ = ["NODE_COUNTS", "translate_newer_options"]

NODE_COUNTS = "node_counts"
"""A pseudo-option with the list from `--nodes=1,2,4`, or None. `nodes` then holds the overall range."""
_NODE_COUNT_ITEM = lazy_pattern(r"([0-9]{1,9})(?:-([0-9]{1,9})(?::([0-9]{1,9}))?)?")
_OPTION_BY_TRES = {"cpu": "cpus_per_task", "gres/gpu": "gpus_per_task"}


def translate_newer_options(options: Iterable[tuple[str, str | None]], program: str) -> ParsedOptions:
    """Replace job options of newer Slurm releases with older equivalents, preserving order.

    This covers --tres-per-task, --tres-bind and a list of counts in --nodes. Raises CommandError.
    """
    translated: ParsedOptions = []
    for name, value in options:
        match name:
            case "tres_per_task" if value:
                translated += _split_tres_per_task(value, program)
            case "tres_bind" if value:
                translated.append(("gpu_bind", _tres_bind_to_gpu_bind(value, program)))
            case "nodes" if value and ("," in value or ":" in value):
                translated += [(name, _node_count_range(value, program)), (NODE_COUNTS, value)]
            case "nodes":
                translated += [(name, value), (NODE_COUNTS, None)]
            case _:
                translated.append((name, value))
    return translated


def _split_tres_per_task(spec: str, program: str) -> ParsedOptions:
    """Convert a value such as `cpu=4,gres/gpu=2` to --cpus-per-task and --gpus-per-task."""
    options: ParsedOptions = []
    for item in spec.split(","):
        name, _, count = item.replace("=", ":").partition(":")
        if name.lower() not in _OPTION_BY_TRES or not count:
            hint = "only cpu=N and gres/gpu=N are supported"
            raise CommandError(f"{program}: error: Invalid --tres-per-task specification: {hint}", 255)
        options.append((_OPTION_BY_TRES[name.lower()], count))
    return options


def _tres_bind_to_gpu_bind(spec: str, program: str) -> str:
    """Convert a value such as `gres/gpu:closest` to `closest`."""
    if not (match := re.fullmatch(r"gres/gpu:([^+]+)", spec)):
        raise CommandError(f"{program}: error: --tres-bind={spec}: only gres/gpu:BINDING is supported", 255)
    return re.sub(r"\b(map|mask):", r"\1_gpu:", match[1])


def _node_count_range(spec: str, program: str) -> str:
    """Return the range that a list of node counts spans, such as `1-7` for `1,2,7` or `1-8:2`."""
    bounds = []
    for part in spec.split(","):
        match = _NODE_COUNT_ITEM.fullmatch(part)
        low, high, step = (int(match[1]), int(match[2] or match[1]), int(match[3] or 1)) if match else (0, 0, 0)
        if not (step and 0 < low <= high):
            raise CommandError(f'{program}: error: "{spec}" is not a valid node count', 255)
        bounds += [low, range(low, high + 1, step)[-1]]
    return f"{min(bounds)}-{max(bounds)}"
