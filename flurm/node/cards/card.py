"""One generic resource as its node knows it."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

import msgspec

from flurm.core.jobs.targets import describe
from flurm.core.records.gres import GPU, PARTS
from protocol.constants import GresFlag
from protocol.messages.gres import GresFound, GresFoundList, plugin_id

VARIABLES = {
    "nvidia_gpu_env": "CUDA_VISIBLE_DEVICES",
    "amd_gpu_env": "ROCR_VISIBLE_DEVICES",
    "intel_gpu_env": "ZE_AFFINITY_MASK",
    "opencl_env": "GPU_DEVICE_ORDINAL",
}
"""By flag of gres.conf: how programs are told of GPUs."""


class Card(msgspec.Struct, frozen=True):
    """A card, `count` parts of one, or without files an amount. `cores` are those near it, as a mask."""

    name: str = GPU
    type: str = ""
    files: tuple[str, ...] = ()
    count: int = 1
    cores: int = 0
    links: str = ""
    flags: tuple[str, ...] = ()
    uuid: str = ""
    """What programs know it by, where that is not its number."""

    @property
    def variables(self) -> tuple[str, ...]:
        """Those that name it."""
        named = tuple(VARIABLES[each] for each in self.flags if each in VARIABLES)
        return named if named or "no_gpu_env" in self.flags else tuple(VARIABLES.values())


def present(cards: Iterable[Card]) -> list[Card]:
    """Those whose files are there now."""
    return [each for each in cards if all(Path(file).exists() for file in each.files)]


def account_of(cards: Iterable[Card], cpus: int, version: int) -> GresFoundList:
    """What a registration says of them."""
    lines = []
    for each in present(cards):
        flags = {
            GresFlag.HAS_FILE: each.files, GresFlag.HAS_TYPE: each.type, GresFlag.SHARED: each.name in PARTS,
            GresFlag.COUNT_ONLY: "countonly" in each.flags, GresFlag.EXPLICIT: "explicit" in each.flags,
        }  # fmt: skip
        lines.append(
            GresFound(
                count=each.count, cpu_cnt=cpus, config_flags=sum(int(flag) for flag in flags if flags[flag]),
                plugin_id=plugin_id(each.name), cpus=describe(each.cores) or None, links=each.links or None,
                name=each.name, type_name=each.type or None,
            )
        )  # fmt: skip
    return GresFoundList(version, lines)
