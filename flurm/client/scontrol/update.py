"""Parsing of `scontrol update` arguments into a job, step, reservation, node or partition update.

The argument that names the entity may appear anywhere, and entity types take precedence in the order above. As in
Slurm, keys are case-insensitive and may be abbreviated.
"""

import re
from collections.abc import Callable, Sequence

from flurm.client.abbreviations import Keyword, lookup_keyword
from flurm.client.errors import CommandError
from flurm.client.job_fields import JOB_FIELDS
from flurm.client.job_fields.parsers import InvalidTimeError, parse_duration_min
from flurm.client.job_fields.schema import JobField, Update, UpdateRequest
from flurm.client.scontrol import reservations
from flurm.client.scontrol.pairs import Pair, unsupported_key_error
from flurm.client.scontrol.update_node import parse_node_update
from flurm.client.scontrol.update_partition import parse_partition_update
from protocol.constants import NO_VAL, SELECT_CONS_TRES
from protocol.job_ids import JOB_ID_PATTERN
from protocol.messages.common import StepId
from protocol.messages.job_submit import JobDescription
from protocol.messages.steps import StepUpdate

__all__ = ["UpdateRequest", "empty_job_update", "parse_job_update", "parse_pairs", "parse_update"]


def parse_update(args: Sequence[str], now_s: float) -> UpdateRequest:
    """Parse the arguments of `scontrol update`. Raises CommandError with scontrol's message."""
    pairs = parse_pairs(args)
    for parser, names in _ENTITIES:
        for index, pair in enumerate(pairs):
            if pair.name.lower() not in ("", "r", "re") and any(key.startswith(pair.name.lower()) for key in names):
                return parser(pair, [*pairs[:index], *pairs[index + 1 :]], now_s)
    raise CommandError(
        "No valid entity in update command\n"
        'Input line must include "NodeName", "PartitionName", "Reservation", "JobId", or "SlurmctldDebug"'
    )


def parse_pairs(args: Sequence[str]) -> list[Pair]:
    """Parse `name=value` arguments, treating `job 17` as `job=17`."""
    pairs: list[Pair] = []
    rest = list(args)
    while rest:
        name, equals, value = rest.pop(0).partition("=")
        if not equals and rest and "=" not in rest[0]:
            equals, value = "=", rest.pop(0)
        sign = name[-1:] if equals and name[-1:] in ("+", "-") else ""
        pairs.append(Pair(name.removesuffix(sign), value, sign, is_bare=not equals))
    return pairs


_JOB_KEYS: dict[str, tuple[JobField, Update]] = {
    field.update.keys: (field, field.update) for field in JOB_FIELDS if field.update
}
_DEFAULT_FLAGS = sum(field.default_flag for field in JOB_FIELDS)
_JOB_ID = Keyword("JobId", 1)


def empty_job_update(job_id: str) -> JobDescription:
    """Return a job update request that changes nothing yet."""
    return JobDescription(job_id_str=job_id, select_jobinfo=SELECT_CONS_TRES, bitflags=_DEFAULT_FLAGS)


def parse_job_update(name_pair: Pair, pairs: Sequence[Pair], now_s: float) -> UpdateRequest:
    """Build a `scontrol update` request for the jobs that `name_pair` selects by ID or by name.

    `pairs` are the other `name=value` arguments. Raises CommandError.
    """
    change = UpdateRequest(empty_job_update(name_pair.value), by_name=not _JOB_ID.matches(name_pair.name))
    changes = 0
    for pair in pairs:
        if _JOB_ID.matches(pair.name):
            change.record.job_id_str, change.by_name = pair.value, False  # type: ignore[attr-defined]
            continue
        entry = lookup_keyword(pair.name, _JOB_KEYS)
        if entry is None:
            raise unsupported_key_error(pair)
        changes += _apply_job_pair(change, pair, entry[0], *entry[1], now_s) and entry[1][0].target != "user_id"
    if not changes:
        raise CommandError("No changes specified")
    return change


def _apply_job_pair(change: UpdateRequest, pair: Pair, key: str, field: JobField, update: Update, now_s: float) -> bool:
    """Store one `name=value` argument in a job update and return whether it changes anything.

    `key` is the name spelled in full, for errors. Raises CommandError.
    """
    value = _effective_value(pair, key, update)
    try:
        if update.apply is not None:
            update.apply(change, value)
            return True
        parsed = update.parse(value, now_s)
    except InvalidTimeError:
        raise CommandError(f"scontrol: error: Invalid {key} value") from None
    except ValueError, KeyError:
        raise CommandError(f"scontrol: error: Invalid {key} value: {value}") from None
    if parsed is None:
        return False
    setattr(change.record, field.target, parsed)
    change.record.bitflags &= ~int(field.default_flag)  # type: ignore[attr-defined]
    return True


def _effective_value(pair: Pair, key: str, update: Update) -> str:
    """Return the text to parse for a `scontrol update` argument, including the sign of `+=` or `-=`.

    A key without `=` gets its default value. Raises CommandError if the key does not accept the sign.
    """
    if pair.is_bare:
        return update.bare_value
    if pair.sign and update.sign_separator is None:
        raise CommandError(f"scontrol: error: Option {pair} does not accept [+|-]= syntax")
    if pair.sign == "-" and update.sign_separator:
        raise CommandError(f"scontrol: error: Invalid syntax, {key} can not be subtracted from.")
    return f"{pair.sign}{update.sign_separator}{pair.value}" if pair.sign else pair.value


def _parse_step_update(name_pair: Pair, pairs: Sequence[Pair], now_s: float) -> UpdateRequest:
    """Build an update for one step or all of a job's steps. Only the time limit can change."""
    match = re.fullmatch(rf"({JOB_ID_PATTERN})(?:\.(\d{{1,9}}))?", name_pair.value, re.ASCII)
    if match is None:
        raise CommandError(f"Invalid step id {name_pair.value}")
    step = StepId(job_id=int(match[1]), step_id=int(match[2]) if match[2] else NO_VAL, step_het_comp=NO_VAL)
    record = StepUpdate(job_id=step.job_id, step_id=step.step_id, step=step)
    for pair in pairs:
        if not Keyword("TimeLimit", 5).matches(pair.name) or pair.sign:
            raise unsupported_key_error(pair)
        try:
            record.time_limit = parse_duration_min(pair.value, now_s)
        except InvalidTimeError:
            raise CommandError("scontrol: error: Invalid TimeLimit value") from None
    if not pairs:
        raise CommandError("No changes specified")
    return UpdateRequest(record)


_ENTITIES: tuple[tuple[Callable[[Pair, list[Pair], float], UpdateRequest], tuple[str, ...]], ...] = (
    (parse_job_update, ("jobid",)),
    (parse_job_update, ("jobname",)),
    (_parse_step_update, ("stepid",)),
    (
        lambda name_pair, pairs, now_s: UpdateRequest(reservations.parse_reservation([name_pair, *pairs])),
        ("reservationname",),
    ),
    (lambda name_pair, pairs, now_s: UpdateRequest(parse_node_update(name_pair, pairs)), ("nodename",)),
    (lambda name_pair, pairs, now_s: UpdateRequest(parse_partition_update(name_pair, pairs)), ("partitionname",)),
)
"""The parser and identifying key of each entity type, in order of precedence."""
