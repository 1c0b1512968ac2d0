"""What a job description asks for, checked: the same for submissions, tests of one (--test-only) and updates.

Here texts are read that users write, once and before there is a command; none may be longer than slurmctld takes it, or
than people bring. Numbers, which cost nothing, are the core's to judge.
"""

from __future__ import annotations

import re
from operator import attrgetter, gt

import msgspec

from flurm.bridge import releases, unbuilt
from flurm.bridge.context import Context
from flurm.bridge.jobs.fields import Changes, given
from flurm.core.effects import Rejected
from flurm.core.jobs import dependencies
from flurm.core.jobs.step_tasks import ARBITRARY, way_of
from flurm.core.jobs.targets import parse_tasks
from flurm.core.places import asks
from flurm.core.places.features import is_expression
from flurm.core.places.licenses import may_be_asked
from flurm.core.records.awaiting import SINGLETON
from flurm.core.records.bits import bits_of
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Dependency
from protocol.hostlist import HostlistError, expand_untrusted, fold, fold_sorted
from protocol.messages import JobDescription

__all__ = ["LONGEST", "asked", "dependencies_of", "is_too_long"]

NAME, PATH, LINE = 1024, 4096, 128 * 1024
"""Characters: of what has a name, of a path, and of what fills a command line."""
LONGEST = {
    **dict.fromkeys(
        ("name", "account", "qos", "wckey", "comment", "admin_comment", "extra", "partition", "reservation", "licenses",
         "mcs_label", "network", "mail_user", "clusters", "cluster_features", "x11_magic_cookie", "x11_target",
         *asks.TEXTS),
        NAME,
    ),
    **dict.fromkeys(
        ("work_dir", "std_in", "std_out", "std_err", "container", "features", "prefer", "batch_features"), PATH
    ),
    "submit_line": 1024 * 1024,
}  # fmt: skip
"""By field of a description; all other texts may be of a LINE, lists as long as all that a program may be given."""
_LISTS = {"argv": 2048 * 1024, "spank_job_env": 2048 * 1024}
_NAMES = tuple(
    field.name
    for field in msgspec.structs.fields(JobDescription)
    if field.type == str | None and field.name != "script"
)
_TEXTS, _MOST = attrgetter(*_NAMES), tuple(LONGEST.get(name, LINE) for name in _NAMES)
_LEAST = min(_MOST)
"""Where all texts together are no longer, none is too long."""
_MOST_NODES, _MOST_COUNTS = 65_536, 1024
_LAST_BEGIN_S = 253_402_214_400
"""31 December 9999: as good as never, and still a date in every time zone."""
_OF_A_TASK = re.compile(r"cpu[:=]|gres[:/]|none$|$", re.IGNORECASE)
_LISTED_TASKS = re.compile(r"_\[[-,0-9]*\]")


def asked(record: JobDescription, context: Context) -> Changes | Rejected:
    """The JobSpec fields that a description gives a value for, or why nobody can have them."""
    if is_too_long(record) or len(record.submit_line or "") > context.config.max_submit_line_size:
        return Rejected(Refusal.PATHNAME_TOO_LONG)
    fields = given(record)
    refusal = unbuilt.refusal(record, context.cluster.settings) or _fold_nodes(fields, record.task_dist)
    if refusal is None and record.job_size_str:
        refusal = _add_node_counts(fields, record.job_size_str)
    if refusal is not None:
        return refusal
    if fields.get("features") and not is_expression(str(fields["features"])):
        return Rejected(Refusal.INVALID_FEATURE)
    if fields.get("batch_features") and not is_expression(str(fields["batch_features"])):
        return Rejected(Refusal.BATCH_CONSTRAINT)
    if _mixes_separators(record.dependency or "") and releases.refuses_mixed_separators(context.version):
        return Rejected(Refusal.DEPENDENCY)
    if fields.get("reservation") and not context.cluster.reservations:
        return Rejected(Refusal.RESERVATION_INVALID)
    if fields.get("licenses") and not may_be_asked(context.cluster, str(fields["licenses"])):
        return Rejected(Refusal.INVALID_LICENSES)
    if not fields.keys().isdisjoint(asks.TEXTS) and (code := _refusal_of_gres(fields, context)):
        return Rejected(code)
    if record.tres_per_task and not all(map(_OF_A_TASK.match, record.tres_per_task.split(","))):
        return Rejected(
            Refusal.INVALID_TRES, "--tres-per-task accepts only cpu and gres/NAME; request licenses with --licenses"
        )
    if record.begin_time > _LAST_BEGIN_S:
        fields["begin_s"] = _LAST_BEGIN_S
    bound_wait_for_switches(fields, context.config.max_switch_wait)
    return fields


def bound_wait_for_switches(fields: Changes, longest_s: int) -> None:
    """A job that asks for few switches waits for them no longer than SchedulerParameters=max_switch_wait."""
    if fields.get("req_switch") or "wait_for_switch_s" in fields:
        asked = fields.get("wait_for_switch_s", longest_s)
        fields["wait_for_switch_s"] = min(asked if isinstance(asked, int) else longest_s, longest_s)


def is_too_long(record: JobDescription) -> bool:
    """Whether any text or list is longer than it may be; script and environment have their own limits."""
    texts = _TEXTS(record)
    may_be = sum(map(len, filter(None, texts))) > _LEAST
    return (may_be and any(map(gt, (len(text or "") for text in texts), _MOST))) or any(
        sum(map(len, filter(None, getattr(record, name)))) > most for name, most in _LISTS.items()
    )


def dependencies_of(record: JobDescription) -> tuple[Dependency, ...] | Rejected | None:
    """The conditions on other jobs that a description names, () where it wants none; None where it says nothing."""
    if record.dependency is None:
        return None
    found = dependencies.parse(record.dependency) if record.dependency not in ("", "0") else ()
    if found is None or any(not each.job_id and each.kind != SINGLETON for each in found):
        return Rejected(Refusal.DEPENDENCY)
    return found


def _mixes_separators(dependency: str) -> bool:
    """Whether conditions are joined by `?` and by commas; those in a list of tasks do not count."""
    return "?" in dependency and "," in _LISTED_TASKS.sub("", dependency)


def _fold_nodes(fields: Changes, distribution: int) -> Rejected | None:
    """Write node lists the usual way, but for one of each task's node; the same node can not be wanted and excluded."""
    seen: set[str] = set()
    for field in ("required_nodes", "excluded_nodes"):
        if not fields.get(field):
            continue
        try:
            names = expand_untrusted(str(fields[field]))
        except HostlistError:
            return Rejected(Refusal.INVALID_NODE_NAME)
        if seen.intersection(names):
            return Rejected(Refusal.INVALID_NODE_NAME)
        seen.update(names)
        is_of_tasks = field == "required_nodes" and way_of(distribution) == ARBITRARY
        fields[field] = fold(names) if is_of_tasks else fold_sorted(set(names))
    return None


def _add_node_counts(fields: Changes, text: str) -> Rejected | None:
    """`-N 1,2,4`. As slurmctld does, go by the range alone where the command has cut that down to the job's tasks."""
    mask = parse_tasks(text, _MOST_NODES + 1)
    if mask is None or mask.bit_count() > _MOST_COUNTS:
        return Rejected(
            Refusal.INVALID_NODE_COUNT,
            f"--nodes accepts at most {_MOST_COUNTS} node counts, each no larger than {_MOST_NODES}",
        )
    if mask.bit_length() - 1 == fields.get("max_nodes"):
        fields["node_counts"] = tuple(bits_of(mask))
    return None


def _refusal_of_gres(fields: Changes, context: Context) -> Refusal | None:
    """Of texts that cannot be read, and of names that neither the site nor a node has, unless none is asked for."""
    try:
        counts = [asks.counts_in(str(fields.get(key))) for key in asks.TEXTS]
    except asks.BadGres as bad:
        return bad.refusal
    names = {name for each in counts for (name, _), count in each.items() if count}
    nodes = context.cluster.nodes.values()
    for name in names.difference((context.config.gres_types or "").split(",")):
        if not any(device.name == name for node in nodes for device in node.devices):
            return Refusal.INVALID_GRES
    return None
