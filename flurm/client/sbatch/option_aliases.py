"""Translation of options from newer Slurm releases into their older equivalents.

This happens before precedence is resolved, so the same option wins however it is spelled.
"""

import re
from collections.abc import Iterable

from flurm.client.errors import CommandError
from flurm.client.options import ParsedOptions
from flurm.util.lazy_pattern import lazy_pattern

NODE_COUNTS = "node_counts"
"""A pseudo-option with the list from `--nodes=1,2,4`, or None. `nodes` then holds the overall range."""
GRES_BINDING = r"gres/[^:+]+:(?i:(?:verbose,)?(?:closest|none|(?:single|per_task):\d+|(?:map|mask):[\dxa-f*,]+))"
"""The pattern of one item of --tres-bind."""
_NODE_COUNT_ITEM = lazy_pattern(r"([0-9]{1,9})(?:-([0-9]{1,9})(?::([0-9]{1,9}))?)?")
_TRES_ITEM = lazy_pattern(
    r"cpu[=:](?P<cpus>\+?0*[1-9][0-9]*)"
    r"|(?P<kind>gres|license)[/:](?P<name>[^\s=:]+)(?:(?::|=(?=.*:))(?P<type>[^\s=:]+))??"
    r"(?:[=:](?P<count>[0-9]+[kmgtp]?))?",
    re.IGNORECASE,
)


def translate_newer_options(options: Iterable[tuple[str, str | None]], program: str) -> ParsedOptions:
    """Replace job options of newer Slurm releases with older equivalents, preserving order.

    This covers --tres-per-task, --tres-bind and a list of counts in --nodes. The first two keep only the items that
    have no older option, or None. Raises CommandError.
    """
    translated: ParsedOptions = []
    for name, value in options:
        match name:
            case "tres_per_task" if value:
                translated += _split_tres_per_task(value, program)
            case "tres_bind" if value:
                translated += _split_tres_bind(value, program)
            case "container_type" if value and value.rpartition("/")[2] != "oci":  # OCI is the default.
                raise CommandError(f"{program}: error: FLURM does not support --container-type={value}; use oci", 255)
            case "nodes" if value and ("," in value or ":" in value):
                translated += [(name, _node_count_range(value, program)), (NODE_COUNTS, value)]
            case "nodes":
                translated += [(name, value), (NODE_COUNTS, None)]
            case _:
                translated.append((name, value))
    return translated


def _split_tres_per_task(spec: str, program: str) -> ParsedOptions:
    """Split a value such as `cpu=4,gres/gpu=2,license/a=1` into --cpus-per-task, --gpus-per-task and the rest."""
    options: ParsedOptions = []
    gpus, others = [], []
    for item in filter(None, spec.split(",")):
        if not (match := _TRES_ITEM.fullmatch(item)):
            hint = f"expected cpu=COUNT, gres/NAME[:TYPE]=COUNT or license/NAME=COUNT, found {item!r}"
            raise CommandError(f"{program}: error: Invalid --tres-per-task specification: {hint}", 255)
        if match["cpus"]:
            options.append(("cpus_per_task", match["cpus"]))
            continue
        name, count = f"{match['kind'].lower()}/{match['name']}", match["count"] or "1"
        if name.lower() == "gres/gpu":
            gpus.append(f"{match['type']}:{count}" if match["type"] else count)
        else:
            others.append(f"{name}:{match['type']}={count}" if match["type"] else f"{name}={count}")
    options += [("gpus_per_task", ",".join(gpus))] if gpus else []
    return [*options, ("tres_per_task", ",".join(others) or None)]


def _split_tres_bind(spec: str, program: str) -> ParsedOptions:
    """Split a value such as `gres/gpu:closest+gres/nic:none` into --gpu-bind and the rest."""
    options: ParsedOptions = []
    others = []
    for item in spec.split("+"):
        if match := re.fullmatch(r"gres/gpu:(.+)", item):
            options.append(("gpu_bind", re.sub(r"\b(map|mask):", r"\1_gpu:", match[1])))
        elif re.fullmatch(GRES_BINDING, item):
            others.append(item)
        else:
            raise CommandError(f"{program}: error: --tres-bind={spec}: expected gres/NAME:BINDING", 255)
    return [*options, ("tres_bind", "+".join(others) or None)]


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
