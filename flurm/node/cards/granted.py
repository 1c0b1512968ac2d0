"""What a credential grants of this node's cards: the variables that tell programs, and the files that are not theirs.

Where the others cannot be opened, drivers number a step's cards from 0, and so do the variables. SLURM_JOB_GPUS and
SLURM_STEP_GPUS always have the node's own numbers.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from flurm.core.records.gres import GPU, MPS, PARTS, SHARD
from flurm.node.cards import binding
from flurm.node.cards.card import VARIABLES, Card, present
from flurm.node.spec import Sight
from protocol.messages.gres import plugin_id

__all__ = ["NO_EQUIPMENT", "CardsDiffer", "Equipment", "for_programs", "sight_of"]

_COUNTS = ("SLURM_GPUS_ON_NODE", "SLURM_SHARDS_ON_NODE")
"""Of the job from within which this one was submitted, they are untrue on any node."""
_STALE = (*VARIABLES.values(), *_COUNTS, "SLURM_STEP_GPUS")


class CardsDiffer(Exception):
    """The controller numbers other cards than this node has."""


class Equipment(NamedTuple):
    """A node's cards, and whether it keeps steps from those that are not theirs."""

    cards: tuple[Card, ...] = ()
    hides: bool = False


NO_EQUIPMENT = Equipment()


class _Held(NamedTuple):
    name: str
    every: list[Card]
    own: list[int]
    amount: int


def sight_of(
    equipment: Equipment, states: Sequence[Any], node: int, tasks: Sequence[int] = (), wishes: str | None = None
) -> Sight:
    """`states` are a credential's of a job or a step, `node` is the place in them. `tasks` has the cores of each task,
    and none for a batch script. Raises CardsDiffer."""
    cards, of_all = equipment.cards, "SLURM_STEP_GPUS" if tasks else "SLURM_JOB_GPUS"
    none = {name: "" for each in cards if each.name == GPU and each.files for name in each.variables}
    found, notices = [dict(none) for _ in tasks or [0]], [""] * len(tasks)
    denied = {file for each in cards for file in each.files}
    for held in _held(cards, states, node):
        denied -= {file for at in held.own for file in held.every[at].files}
        wish, near = binding.wish_for(held.name, wishes), [held.every[at].cores for at in held.own]
        numbers = list(range(len(held.own))) if equipment.hides else held.own
        for local, places in enumerate(binding.bound(wish if held.own else "", near, tasks or [0], numbers)):
            is_astray = bool(held.own) and not places
            own = {held.own[at]: numbers[at] for at in ([0] if is_astray else places)}
            found[local] |= _variables(held, own, of_all)
            if tasks and (is_astray or wish.startswith("verbose")):
                why = ", because the binding matches none of the step's devices" if is_astray else ""
                notices[local] = f"{held.name}-bind: task {local} is bound to devices {','.join(map(str, own))}{why}"
    stale = (*_STALE, of_all) if any(each.files for each in cards) else (*_COUNTS, of_all)
    return Sight(tuple(found), stale, tuple(sorted(denied)) if equipment.hides else (), tuple(notices))


def for_programs(cards: tuple[Card, ...], states: Sequence[Any], node: int) -> dict[str, str]:
    """What a Prolog or an Epilog is told, which see all cards."""
    try:
        return {name: value for name, value in sight_of(Equipment(cards), states, node).variables[0].items() if value}
    except CardsDiffer:
        return {}


def _held(cards: Sequence[Card], states: Sequence[Any], node: int) -> list[_Held]:
    found = []
    for name in dict.fromkeys(each.name for each in cards):
        its = [each for each in states if each.plugin_id == plugin_id(name)]
        bits = [bits for each in its for bits in each.gres_bit_alloc[node : node + 1] if bits is not None]
        every = [each for each in cards if each.name == name and each.files]
        if bits and bits[0].size != len(every) and bits[0].size != len(every := present(every)):
            raise CardsDiffer(
                f"this node has {len(every)} gres/{name} devices, but the job's allocation assumes {bits[0].size}"
            )
        own = [at for at in range(len(every)) if any(each.mask >> at & 1 for each in bits)]
        if (amount := sum(sum(each.gres_cnt_node_alloc[node : node + 1]) for each in its)) or own:
            found.append(_Held(name, every, own, amount))
    return found


def _variables(held: _Held, numbers: dict[int, int], of_all: str) -> dict[str, str]:
    """Of one task; `numbers` says what its cards are called, by their place on the node."""
    cards = [held.every[at] for at in numbers]
    if held.name == "nic" and cards:
        ports = (re.sub(r".*\D", "", each.files[0]) for each in cards)
        return {"OMPI_MCA_btl_openib_if_include": ",".join(f"mlx4_{port}" for port in ports)}
    if held.name not in (GPU, *PARTS):
        return {}
    found = {"SLURM_GPUS_ON_NODE": str(len(held.own) or held.amount)}
    if cards:
        called = ",".join(held.every[at].uuid or str(number) for at, number in numbers.items())
        found |= dict.fromkeys(cards[0].variables[: 1 if held.name == MPS else None], called) | {
            of_all: ",".join(map(str, numbers))
        }
        found |= {"CUDA_DEVICE_ORDER": "PCI_BUS_ID"} if "nvidia_gpu_env" in cards[0].flags else {}
    if held.name == SHARD:
        found["SLURM_SHARDS_ON_NODE"] = str(held.amount)
    if held.name == MPS and cards:
        found["CUDA_MPS_ACTIVE_THREAD_PERCENTAGE"] = str(max(1, 100 * held.amount // max(1, cards[0].count)))
    return found
