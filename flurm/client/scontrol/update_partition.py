"""Parsing of `scontrol update partitionname=...`."""

import re
from collections.abc import Sequence

from flurm.client.errors import CommandError
from flurm.client.scontrol.pairs import Pair, Setter, apply_pairs, int_setter, limit_setter, set_cpu_bind, text_setter
from flurm.slurm.times import parse_minutes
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
from protocol.messages.partitions import PartitionUpdate

_DEFAULT_MAX_SHARE = 4
"""The number of jobs that may share a core if OverSubscribe gives no count."""


def _invalid_value_error(pair: Pair, key: str, acceptable: str) -> CommandError:
    """Build scontrol's error for an invalid partition setting, listing the `acceptable` values."""
    return CommandError(
        f"scontrol: error: Invalid input: {pair}\nscontrol: error: Acceptable {key} values are {acceptable}"
    )


def _unsupported_key_error(pair: Pair) -> CommandError:
    """Build scontrol's error for a key that a partition update does not accept."""
    return CommandError(
        f"scontrol: error: Update of this parameter is not supported: {pair}\n\nscontrol: error: Request aborted"
    )


_YES, _NO = ("yes", "true", "1"), ("no", "false", "0")
_ERROR_SUFFIX = "slurm_update error: No error"
"""scontrol appends this to partition errors that it finds before sending a request."""


def _minutes_setter(field: str) -> Setter:
    """Return a function that stores a duration as minutes in `field` of a partition update."""

    def set_minutes(part: PartitionUpdate, pair: Pair, key: str) -> None:
        """Store the pair's duration in the partition update, in minutes. Raises CommandError."""
        try:
            setattr(part, field, parse_minutes(pair.value))
        except ValueError:
            raise CommandError(f"scontrol: error: Invalid input {pair}") from None

    return set_minutes


def _flag_setter(on: PartitionFlag, off: PartitionFlag) -> Setter:
    """Return a function that adds flag `on` to a partition update for YES, or flag `off` for NO."""

    def set_flag(part: PartitionUpdate, pair: Pair, key: str) -> None:
        """Add the flag for the pair's YES or NO value to the partition update. Raises CommandError."""
        if pair.value.lower() not in _YES + _NO:
            raise _invalid_value_error(pair, key, "YES and NO")
        part.flags |= int(on if pair.value.lower() in _YES else off)

    return set_flag


def _memory_setter(field: str, flag: int) -> Setter:
    """Return a function that stores a size in MiB in `field` of a partition update.

    `flag` is MEM_PER_CPU for a size per CPU, or 0 for one per node.
    """

    def set_memory(part: PartitionUpdate, pair: Pair, key: str) -> None:
        """Store the pair's size in MiB with any per-CPU flag, or 0 for `unlimited`. Raises CommandError."""
        if pair.value.lower() != "unlimited" and not re.fullmatch(r"\d{1,15}", pair.value, re.ASCII):
            raise CommandError(f"scontrol: error: Invalid {key} value: {pair.value}")
        setattr(part, field, 0 if pair.value.lower() == "unlimited" else int(pair.value) | flag)

    return set_memory


def _node_count_setter(field: str) -> Setter:
    """Return a function that stores a node count in `field` of a partition update.

    The count may have a binary `k` or `m` suffix.
    """
    set_limit = limit_setter(field, INFINITE)

    def set_node_count(part: PartitionUpdate, pair: Pair, key: str) -> None:
        """Store the pair's node count, which may be `unlimited` or have a binary `k` or `m` suffix."""
        match = re.fullmatch(r"(\d{1,6})([kKmM])", pair.value, re.ASCII)
        shift = {"k": 10, "m": 20}[match[2].lower()] if match else 0
        set_limit(part, Pair(pair.name, str(int(match[1]) << shift)) if match else pair, key)

    return set_node_count


def _set_state(part: PartitionUpdate, pair: Pair, key: str) -> None:
    """Set a partition's state from a unique prefix of UP, DOWN, DRAIN or INACTIVE."""
    prefix = pair.value.upper()
    matches = [state for name, state in PartitionState.__members__.items() if prefix and name.startswith(prefix)]
    if len(matches) != 1:
        raise _invalid_value_error(pair, key, "UP, DOWN, DRAIN and INACTIVE")
    part.state_up = int(matches[0])


def _set_oversubscribe(part: PartitionUpdate, pair: Pair, key: str) -> None:
    """Set OverSubscribe from a value such as `no`, `exclusive`, `yes:4` or `force:2`."""
    mode, _, count = pair.value.lower().partition(":")
    max_share = int(count) if re.fullmatch(r"\d{1,4}", count, re.ASCII) else 0 if count else _DEFAULT_MAX_SHARE
    shares = {"no": 1, "exclusive": 0, "yes": max_share, "force": max_share | SHARED_FORCE}
    if mode not in shares or not max_share:
        raise _invalid_value_error(pair, key, "NO, EXCLUSIVE, YES:#, and FORCE:#")
    part.max_share = shares[mode]


def _set_exclusive(part: PartitionUpdate, pair: Pair, key: str) -> None:
    """Set Exclusive to NO, NODE, USER or TOPO, each of which replaces the others.

    YES is accepted because the key used to be an abbreviation of ExclusiveUser.
    """
    mode = pair.value.lower()
    if mode not in (*_YES, *_NO, "none", "node", "user", "topo"):
        raise _invalid_value_error(pair, key, "NO, NODE, USER and TOPO")
    part.flags |= int(PartitionFlag.EXCLUSIVE_USER if mode in (*_YES, "user") else PartitionFlag.EXC_USER_CLR)
    if mode == "node":
        part.max_share = 0
    elif mode == "topo":
        part.flags |= int(PartitionFlag.EXCLUSIVE_TOPO)
    elif mode not in _YES:
        part.flags |= int(PartitionFlag.EXC_TOPO_CLR)


def _set_preempt_mode(part: PartitionUpdate, pair: Pair, key: str) -> None:
    """Set a partition's PreemptMode from comma-separated names or `OFF`. Raises CommandError."""
    try:
        part.preempt_mode = int(sum(PreemptMode[name] for name in set(pair.value.upper().split(",")) - {"OFF"}))
    except KeyError:
        raise CommandError(f"scontrol: error: Invalid input: {pair}") from None


def _set_priority(part: PartitionUpdate, pair: Pair, key: str) -> None:
    """Set both PriorityJobFactor and PriorityTier, which used to be a single setting."""
    _JOB_FACTOR(part, pair, key)
    _TIER(part, pair, key)


_JOB_FACTOR, _TIER = int_setter("priority_job_factor", NO_VAL16 - 1), int_setter("priority_tier", NO_VAL16 - 1)
_KEYS: dict[str, Setter] = {
    "AllocN[odes]": text_setter("allow_alloc_nodes"),
    "AllowA[ccounts]": text_setter("allow_accounts"),
    "AllowG[roups]": text_setter("allow_groups"),
    "AllowQ[OS]": text_setter("allow_qos"),
    "Alt[ernate]": text_setter("alternate"),
    "Topo[logy]": text_setter("topology_name"),
    "CpuB[ind]": set_cpu_bind,
    "Default": _flag_setter(PartitionFlag.DEFAULT, PartitionFlag.DEFAULT_CLR),
    "DefaultT[ime]": _minutes_setter("default_time"),
    "DefMemPerC[PU]": _memory_setter("def_mem_per_cpu", MEM_PER_CPU),
    "DefMemPerN[ode]": _memory_setter("def_mem_per_cpu", 0),
    "DenyA[ccounts]": text_setter("deny_accounts"),
    "DenyQ[OS]": text_setter("deny_qos"),
    "D[isableRootJobs]": _flag_setter(PartitionFlag.NO_ROOT, PartitionFlag.NO_ROOT_CLR),
    "Exclusive": _set_exclusive,
    "ExclusiveT[opo]": _flag_setter(PartitionFlag.EXCLUSIVE_TOPO, PartitionFlag.EXC_TOPO_CLR),
    "E[xclusiveUser]": _flag_setter(PartitionFlag.EXCLUSIVE_USER, PartitionFlag.EXC_USER_CLR),
    "Grace[Time]": int_setter("grace_time", NO_VAL - 1),
    "H[idden]": _flag_setter(PartitionFlag.HIDDEN, PartitionFlag.HIDDEN_CLR),
    "JobD[efaults]": text_setter("job_defaults_str"),
    "L[LN]": _flag_setter(PartitionFlag.LLN, PartitionFlag.LLN_CLR),
    "MaxC[PUsPerNode]": limit_setter("max_cpus_per_node", INFINITE),
    "MaxCPUsPerS[ocket]": limit_setter("max_cpus_per_socket", INFINITE),
    "MaxMemPerC[PU]": _memory_setter("max_mem_per_cpu", MEM_PER_CPU),
    "MaxMemPerN[ode]": _memory_setter("max_mem_per_cpu", 0),
    "MaxN[odes]": _node_count_setter("max_nodes"),
    "MaxT[ime]": _minutes_setter("max_time"),
    "Mi[nNodes]": _node_count_setter("min_nodes"),
    "Nodes": text_setter("nodes"),
    "OverS[ubscribe] Sh[ared]": _set_oversubscribe,
    "OverT[imeLimit]": limit_setter("over_time_limit", INFINITE16),
    "Po[werDownOnIdle]": _flag_setter(PartitionFlag.PDOI, PartitionFlag.PDOI_CLR),
    "Pre[emptMode]": _set_preempt_mode,
    "PriorityJ[obFactor]": _JOB_FACTOR,
    "PriorityT[ier]": _TIER,
    "Pri[ority]": _set_priority,
    "QOS": text_setter("qos_char"),
    "Req[Resv]": _flag_setter(PartitionFlag.REQ_RESV, PartitionFlag.REQ_RESV_CLR),
    "Roo[tOnly]": _flag_setter(PartitionFlag.ROOT_ONLY, PartitionFlag.ROOT_ONLY_CLR),
    "St[ate]": _set_state,
    "T[RESBillingWeights]": text_setter("billing_weights_str"),
}


def _distribute_node_sign(pair: Pair) -> Pair:
    """Rewrite `Nodes+=a,b[1,3]` as `Nodes=+a,+b[1,3]`."""
    if not pair.sign or pair.name.lower() != "nodes":
        return pair
    return Pair(pair.name, pair.sign + re.sub(r",(?![^\[]*\])", f",{pair.sign}", pair.value))


def parse_partition_update(name_pair: Pair, pairs: Sequence[Pair]) -> PartitionUpdate:
    """Build scontrol's request from `PartitionName=` and the other `name=value` pairs.

    Raises CommandError.
    """
    record = PartitionUpdate(name=name_pair.value)
    try:
        apply_pairs(record, [_distribute_node_sign(pair) for pair in pairs], _KEYS, _unsupported_key_error)
    except CommandError as error:
        raise CommandError(f"{error}\n{_ERROR_SUFFIX}") from None
    if not pairs:
        raise CommandError("scontrol: error: No changes specified")
    return record
