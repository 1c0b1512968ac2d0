"""A cache of translated job descriptions, because users submit many jobs that differ only in a few strings.

A description's *shape* is everything except those strings, together with the caller. A cached result is used until
the configuration, the cluster's policy, the nodes' configuration or a name service entry that it read changes. The
translation does not depend on the time or on other jobs.
"""

from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import astuple, replace

from flurm.bridge.context import Context
from flurm.config.records import Config
from flurm.core.effects import Rejected
from flurm.core.jobs.passed_checks import NODE_TABLES, POLICY_TABLES
from flurm.core.records.jobs import JobSpec
from flurm.core.records.state_cache import StateCache
from flurm.slurm import name_service
from protocol.messages import JobDescription

PER_JOB_FIELDS = (
    "name", "comment", "submit_line", "work_dir", "std_in", "std_out", "std_err", "argv", "script", "environment",
    "array_inx", "dependency", "step_id", "crontab_entry",
)  # fmt: skip
"""The fields of a job description that have no effect on its `JobSpec`."""
MAX_SHAPE_CHARS = 4096
"""Shapes with longer strings are not cached, because they would stay in memory after their jobs."""
_BLANK = dict.fromkeys(PER_JOB_FIELDS)


class _Translation(NamedTuple):
    """An accepted shape's spec, and the inputs besides the cluster state from which it was made."""

    spec: JobSpec
    config: Config
    lookups: name_service.Lookups


_TRANSLATIONS = StateCache[tuple[object, ...], _Translation](f"{POLICY_TABLES} {NODE_TABLES}")


def translate_once(
    record: JobDescription, context: Context, translate: Callable[[JobDescription, Context], JobSpec | Rejected]
) -> JobSpec | Rejected:
    """Return `translate(record, context)`, or the spec that it has returned for the same shape.

    The caller must have checked the strings in `PER_JOB_FIELDS`.
    """
    if context.cluster.settings.buffers is not None:  # Burst buffers are requested in the script.
        return translate(record, context)
    shape, translations = _shape_of(record, context), _TRANSLATIONS.for_state(context.cluster)
    known = translations.get(shape)
    if known is not None and known.config is context.config and known.lookups.are_current():
        return known.spec
    with name_service.Lookups() as lookups:
        spec = translate(record, context)
    if not isinstance(spec, Rejected) and _count_chars(shape) <= MAX_SHAPE_CHARS:
        translations[shape] = _Translation(spec, context.config, lookups)
    return spec


def _shape_of(record: JobDescription, context: Context) -> tuple[object, ...]:
    """Return the fields of a description that its spec depends on, and who sent it from where."""
    return (
        *astuple(replace(record, spank_job_env=len(record.spank_job_env), **_BLANK)),
        *record.spank_job_env,
        context.uid,
        context.gid,
        context.version,
        context.peer[0],
        context.submit_host,
        context.client_identity and repr(context.client_identity),
    )


def _count_chars(shape: tuple[object, ...]) -> int:
    """Return the length of a shape's strings, plus one for each value."""
    return len(shape) + sum([len(value) for value in filter(None, shape) if isinstance(value, str)])
