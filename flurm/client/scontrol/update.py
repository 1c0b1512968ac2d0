"""`scontrol update`: words `name=value` become a change to a job, a step, a reservation, a node or a partition.

The word that names one may stand anywhere; they count in this order. Names may be
shortened and written in any case, as in Slurm.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence

from flurm.client.errors import CommandError
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.job_fields.reading import NotATime, minutes
from flurm.client.job_fields.row import Change, JobField, Update
from flurm.client.scontrol import reservations
from flurm.client.scontrol.pairs import Pair, unsupported
from flurm.client.scontrol.update_node import node_change
from flurm.client.scontrol.update_partition import partition_change
from flurm.client.shortened import Word, find
from protocol.constants import NO_VAL, SELECT_CONS_TRES
from protocol.job_ids import JOB_ID
from protocol.messages import JobDescription, StepId, StepUpdate

__all__ = ["Change", "empty_job_change", "job_change", "pairs_of", "understand"]


def understand(words: Sequence[str], now_s: float) -> Change:
    """The change that the words of an update mean. Raises CommandError with what scontrol says."""
    pairs = pairs_of(words)
    for change, names in _ENTITIES:
        for place, pair in enumerate(pairs):
            if pair.name.lower() not in ("", "r", "re") and any(each.startswith(pair.name.lower()) for each in names):
                return change(pair, [*pairs[:place], *pairs[place + 1 :]], now_s)
    raise CommandError(
        "No valid entity in update command\n"
        'Input line must include "NodeName", "PartitionName", "Reservation", "JobId", or "SlurmctldDebug"'
    )


def pairs_of(words: Sequence[str]) -> list[Pair]:
    """`name=value` words; `job 17` stands for `job=17`."""
    pairs: list[Pair] = []
    rest = list(words)
    while rest:
        name, equals, value = rest.pop(0).partition("=")
        if not equals and rest and "=" not in rest[0]:
            equals, value = "=", rest.pop(0)
        sign = name[-1:] if equals and name[-1:] in ("+", "-") else ""
        pairs.append(Pair(name.removesuffix(sign), value, sign, is_alone=not equals))
    return pairs


_JOB: dict[str, tuple[JobField, Update]] = {
    field.update.keys: (field, field.update) for field in JOB_FIELDS if field.update
}
_DEFAULTS = sum(field.unasked for field in JOB_FIELDS)
_JOB_ID = Word("JobId", 1)


def empty_job_change(job_id: str) -> JobDescription:
    """An update of a job that changes nothing yet."""
    return JobDescription(job_id_str=job_id, select_jobinfo=SELECT_CONS_TRES, bitflags=_DEFAULTS)


def job_change(named: Pair, pairs: Sequence[Pair], now_s: float) -> Change:
    """A change to jobs, which are named by their ids or their name."""
    change = Change(empty_job_change(named.value), by_name=not _JOB_ID.is_meant(named.name))
    changes = 0
    for pair in pairs:
        if _JOB_ID.is_meant(pair.name):
            change.record.job_id_str, change.by_name = pair.value, False  # type: ignore[attr-defined]
            continue
        found = find(pair.name, _JOB)
        if found is None:
            raise unsupported(pair)
        changes += _put(change, pair, found[0], *found[1], now_s) and found[1][0].target != "user_id"
    if not changes:
        raise CommandError("No changes specified")
    return change


def _put(change: Change, pair: Pair, key: str, field: JobField, update: Update, now_s: float) -> bool:
    """Whether it changes something."""
    value = _value(pair, key, update)
    try:
        if update.put is not None:
            update.put(change, value)
            return True
        found = update.read(value, now_s)
    except NotATime:
        raise CommandError(f"scontrol: error: Invalid {key} value") from None
    except (ValueError, KeyError):
        raise CommandError(f"scontrol: error: Invalid {key} value: {value}") from None
    if found is None:
        return False
    setattr(change.record, field.target, found)
    change.record.bitflags &= ~int(field.unasked)  # type: ignore[attr-defined]
    return True


def _value(pair: Pair, key: str, update: Update) -> str:
    if pair.is_alone:
        return update.alone
    if pair.sign and update.signed is None:
        raise CommandError(f"scontrol: error: Option {pair} does not accept [+|-]= syntax")
    if pair.sign == "-" and update.signed:
        raise CommandError(f"scontrol: error: Invalid syntax, {key} can not be subtracted from.")
    return f"{pair.sign}{update.signed}{pair.value}" if pair.sign else pair.value


def _step_change(named: Pair, pairs: Sequence[Pair], now_s: float) -> Change:
    """A step, or all of a job, gets another time limit; nothing else of it can change."""
    match = re.fullmatch(rf"({JOB_ID})(?:\.(\d{{1,9}}))?", named.value, re.ASCII)
    if match is None:
        raise CommandError(f"Invalid step id {named.value}")
    step = StepId(job_id=int(match[1]), step_id=int(match[2]) if match[2] else NO_VAL, step_het_comp=NO_VAL)
    record = StepUpdate(job_id=step.job_id, step_id=step.step_id, step=step)
    for pair in pairs:
        if not Word("TimeLimit", 5).is_meant(pair.name) or pair.sign:
            raise unsupported(pair)
        try:
            record.time_limit = minutes(pair.value, now_s)
        except NotATime:
            raise CommandError("scontrol: error: Invalid TimeLimit value") from None
    if not pairs:
        raise CommandError("No changes specified")
    return Change(record)


_ENTITIES: tuple[tuple[Callable[[Pair, list[Pair], float], Change], tuple[str, ...]], ...] = (
    (job_change, ("jobid",)),
    (job_change, ("jobname",)),
    (_step_change, ("stepid",)),
    (lambda named, pairs, now_s: Change(reservations.change([named, *pairs])), ("reservationname",)),
    (lambda named, pairs, now_s: Change(node_change(named, pairs)), ("nodename",)),
    (lambda named, pairs, now_s: Change(partition_change(named, pairs)), ("partitionname",)),
)
"""What can be changed, and how it is named."""
