"""The variables of a heterogeneous job: what a plain job has as SLURM_X, its part n has as SLURM_X_HET_GROUP_n."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from protocol.job_ids import PART_WORDS

__all__ = ["SIZE", "for_tasks", "of_groups", "seen_by"]

SIZE = "SLURM_HET_SIZE"
_MARK = "_HET_GROUP_"
_OF_A_PART = tuple(
    f"SLURM_{begin}"
    for begin in (
        "CPUS_PER_", "DIST", "GPU", "JOB", "MEM_", "NETWORK", "NNODES", "NODE_ALIASES", "NODELIST", "NPROCS",
        "NTASKS", "OVERCOMMIT", "TASKS_PER_NODE", "THREADS_PER_CORE",
    )
)  # fmt: skip


def of_groups(each: Sequence[Mapping[str, str]]) -> dict[str, str]:
    """The variables of a job whose parts would have these as jobs of their own."""
    if len(each) == 1:
        return dict(each[0])
    found = {name: value for name, value in each[0].items() if not name.startswith(_OF_A_PART)}
    for group, told in enumerate(each):
        own = (name for name in told if name.startswith(_OF_A_PART) and "_GROUP_" not in name)
        found |= {f"{name}_{word}_GROUP_{group}": told[name] for name in own for word in PART_WORDS}
    sizes = {f"SLURM_{word}_SIZE": str(len(each)) for word in PART_WORDS}
    return found | sizes | {"SLURM_JOB_ID": each[0]["SLURM_JOB_ID"]}


def for_tasks(exported: Mapping[str, str], here: Mapping[str, str], seen: Mapping[str, str]) -> dict[str, str]:
    """What srun exports, with what it has merely inherited from `here` as the tasks' own part has `seen` it."""
    inherited = {name for name, value in exported.items() if here.get(name) == value}
    own = {name: value for name, value in exported.items() if name not in inherited}
    return {name: seen[name] for name in inherited if name in seen} | own


def seen_by(group: int, variables: Mapping[str, str]) -> dict[str, str]:
    """The other way. What is told part by part does not hold for a part of which it is not told."""
    by_part = {name.partition(_MARK)[0] for name in variables if _MARK in name}
    own = f"{_MARK}{group}"
    found = {name: value for name, value in variables.items() if name not in by_part}
    return found | {name.removesuffix(own): value for name, value in variables.items() if name.endswith(own)}
