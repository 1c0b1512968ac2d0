"""`scontrol update partitionname=...`."""

from __future__ import annotations

import re
from collections.abc import Sequence

from flurm.bridge.times import parse_minutes
from flurm.client.errors import CommandError
from flurm.client.scontrol.pairs import Pair, Setter, integer, limit, put_binding, set_all, text
from protocol.constants import (
    INFINITE,
    INFINITE16,
    MEM_PER_CPU,
    NO_VAL,
    NO_VAL16,
    SHARED_FORCE,
    PartitionFlag,
    PartitionState,
    PreemptMode,
)
from protocol.messages import PartitionUpdate

__all__ = ["partition_change"]

_SHARED_BY = 4
"""Jobs that share a core where no number is given."""


def _wrong(pair: Pair, key: str, acceptable: str) -> CommandError:
    return CommandError(
        f"scontrol: error: Invalid input: {pair}\nscontrol: error: Acceptable {key} values are {acceptable}"
    )


def _unsupported(pair: Pair) -> CommandError:
    return CommandError(
        f"scontrol: error: Update of this parameter is not supported: {pair}\n\nscontrol: error: Request aborted"
    )


_YES, _NO = ("yes", "true", "1"), ("no", "false", "0")
_NOT_SENT = "slurm_update error: No error"
"""What scontrol's complaints about partitions end with: nobody was asked."""


def _minutes(field: str) -> Setter:
    def put(part: PartitionUpdate, pair: Pair, key: str) -> None:
        try:
            setattr(part, field, parse_minutes(pair.value))
        except ValueError:
            raise CommandError(f"scontrol: error: Invalid input {pair}") from None

    return put


def _flag(on: PartitionFlag, off: PartitionFlag) -> Setter:
    def put(part: PartitionUpdate, pair: Pair, key: str) -> None:
        if pair.value.lower() not in _YES + _NO:
            raise _wrong(pair, key, "YES and NO")
        part.flags |= int(on if pair.value.lower() in _YES else off)

    return put


def _memory(field: str, flag: int) -> Setter:
    def put(part: PartitionUpdate, pair: Pair, key: str) -> None:
        if pair.value.lower() != "unlimited" and not re.fullmatch(r"\d{1,15}", pair.value, re.ASCII):
            raise CommandError(f"scontrol: error: Invalid {key} value: {pair.value}")
        setattr(part, field, 0 if pair.value.lower() == "unlimited" else int(pair.value) | flag)

    return put


def _put_nodes_count(field: str) -> Setter:
    """A number of nodes, which may be counted in thousands of 1024."""
    put_plain = limit(field, INFINITE)

    def put(part: PartitionUpdate, pair: Pair, key: str) -> None:
        match = re.fullmatch(r"(\d{1,6})([kKmM])", pair.value, re.ASCII)
        shift = {"k": 10, "m": 20}[match[2].lower()] if match else 0
        put_plain(part, Pair(pair.name, str(int(match[1]) << shift)) if match else pair, key)

    return put


def _put_state(part: PartitionUpdate, pair: Pair, key: str) -> None:
    typed = pair.value.upper()
    found = [state for word, state in PartitionState.__members__.items() if typed and word.startswith(typed)]
    if len(found) != 1:
        raise _wrong(pair, key, "UP, DOWN, DRAIN and INACTIVE")
    part.state_up = int(found[0])


def _put_sharing(part: PartitionUpdate, pair: Pair, key: str) -> None:
    """`no`, `exclusive`, `yes:4`, `force:2`."""
    word, _, count = pair.value.lower().partition(":")
    by = int(count) if re.fullmatch(r"\d{1,4}", count, re.ASCII) else 0 if count else _SHARED_BY
    shares = {"no": 1, "exclusive": 0, "yes": by, "force": by | SHARED_FORCE}
    if word not in shares or not by:
        raise _wrong(pair, key, "NO, EXCLUSIVE, YES:#, and FORCE:#")
    part.max_share = shares[word]


def _put_exclusive(part: PartitionUpdate, pair: Pair, key: str) -> None:
    """One of three ways, each in the place of the others. YES is from when the key was short for ExclusiveUser."""
    word = pair.value.lower()
    if word not in (*_YES, *_NO, "none", "node", "user"):
        raise _wrong(pair, key, "NO, NODE and USER")
    part.flags |= int(PartitionFlag.EXCLUSIVE_USER if word in (*_YES, "user") else PartitionFlag.EXC_USER_CLR)
    if word == "node":
        part.max_share = 0
    elif word not in _YES:
        part.flags |= int(PartitionFlag.EXC_TOPO_CLR)


def _put_preemption(part: PartitionUpdate, pair: Pair, key: str) -> None:
    try:
        part.preempt_mode = int(sum(PreemptMode[word] for word in set(pair.value.upper().split(",")) - {"OFF"}))
    except KeyError:
        raise CommandError(f"scontrol: error: Invalid input: {pair}") from None


def _put_priority(part: PartitionUpdate, pair: Pair, key: str) -> None:
    """Both of them, as there once was only one."""
    _JOB_FACTOR(part, pair, key)
    _TIER(part, pair, key)


_JOB_FACTOR, _TIER = integer("priority_job_factor", NO_VAL16 - 1), integer("priority_tier", NO_VAL16 - 1)
_KEYS: dict[str, Setter] = {
    "AllocN[odes]": text("allow_alloc_nodes"),
    "AllowA[ccounts]": text("allow_accounts"),
    "AllowG[roups]": text("allow_groups"),
    "AllowQ[OS]": text("allow_qos"),
    "Alt[ernate]": text("alternate"),
    "CpuB[ind]": put_binding,
    "Default": _flag(PartitionFlag.DEFAULT, PartitionFlag.DEFAULT_CLR),
    "DefaultT[ime]": _minutes("default_time"),
    "DefMemPerC[PU]": _memory("def_mem_per_cpu", MEM_PER_CPU),
    "DefMemPerN[ode]": _memory("def_mem_per_cpu", 0),
    "DenyA[ccounts]": text("deny_accounts"),
    "DenyQ[OS]": text("deny_qos"),
    "D[isableRootJobs]": _flag(PartitionFlag.NO_ROOT, PartitionFlag.NO_ROOT_CLR),
    "Exclusive": _put_exclusive,
    "E[xclusiveUser]": _flag(PartitionFlag.EXCLUSIVE_USER, PartitionFlag.EXC_USER_CLR),
    "Grace[Time]": integer("grace_time", NO_VAL - 1),
    "H[idden]": _flag(PartitionFlag.HIDDEN, PartitionFlag.HIDDEN_CLR),
    "JobD[efaults]": text("job_defaults_str"),
    "L[LN]": _flag(PartitionFlag.LLN, PartitionFlag.LLN_CLR),
    "MaxC[PUsPerNode]": limit("max_cpus_per_node", INFINITE),
    "MaxCPUsPerS[ocket]": limit("max_cpus_per_socket", INFINITE),
    "MaxMemPerC[PU]": _memory("max_mem_per_cpu", MEM_PER_CPU),
    "MaxMemPerN[ode]": _memory("max_mem_per_cpu", 0),
    "MaxN[odes]": _put_nodes_count("max_nodes"),
    "MaxT[ime]": _minutes("max_time"),
    "Mi[nNodes]": _put_nodes_count("min_nodes"),
    "Nodes": text("nodes"),
    "OverS[ubscribe] Sh[ared]": _put_sharing,
    "OverT[imeLimit]": limit("over_time_limit", INFINITE16),
    "Po[werDownOnIdle]": _flag(PartitionFlag.PDOI, PartitionFlag.PDOI_CLR),
    "Pre[emptMode]": _put_preemption,
    "PriorityJ[obFactor]": _JOB_FACTOR,
    "PriorityT[ier]": _TIER,
    "Pri[ority]": _put_priority,
    "QOS": text("qos_char"),
    "Req[Resv]": _flag(PartitionFlag.REQ_RESV, PartitionFlag.REQ_RESV_CLR),
    "Roo[tOnly]": _flag(PartitionFlag.ROOT_ONLY, PartitionFlag.ROOT_ONLY_CLR),
    "St[ate]": _put_state,
    "T[RESBillingWeights]": text("billing_weights_str"),
}


def _with_signs(pair: Pair) -> Pair:
    """`Nodes+=a,b[1,3]` is `Nodes=+a,+b[1,3]`."""
    if not pair.sign or pair.name.lower() != "nodes":
        return pair
    return Pair(pair.name, pair.sign + re.sub(r",(?![^\[]*\])", f",{pair.sign}", pair.value))


def partition_change(named: Pair, pairs: Sequence[Pair]) -> PartitionUpdate:
    """A change to a partition. Raises CommandError."""
    record = PartitionUpdate(name=named.value)
    try:
        set_all(record, [_with_signs(pair) for pair in pairs], _KEYS, _unsupported)
    except CommandError as error:
        raise CommandError(f"{error}\n{_NOT_SENT}") from None
    if not pairs:
        raise CommandError("scontrol: error: No changes specified")
    return record
