"""Validation of a job description, shared by submissions, --test-only and updates.

User-supplied strings are parsed here, once, before a command is built. Their lengths are limited to what slurmctld
accepts or real use needs. Numbers are cheap to check and are left to the core.
"""

import re
from operator import attrgetter, gt

import msgspec

from flurm.bridge import slurm_versions, unsupported
from flurm.bridge.context import Context
from flurm.bridge.jobs import tres_per_task
from flurm.bridge.jobs.fields import Changes, fields_from_desc
from flurm.core.effects import Rejected
from flurm.core.jobs import dependencies
from flurm.core.jobs.targets import parse_tasks
from flurm.core.records.bits import bit_indexes
from flurm.core.records.dependency_index import SINGLETON
from flurm.core.records.enums import Refusal
from flurm.core.records.gres import GPU_MIB, MILLIGPU
from flurm.core.records.jobs import Dependency
from flurm.core.records.name_case import ascii_lower
from flurm.core.select import gres_request
from flurm.core.select.features import has_zero_count, is_expression
from flurm.core.select.licenses import may_request
from flurm.core.steps.distribution import ARBITRARY, distribution_method
from protocol.constants import NO_VAL16
from protocol.hostlist import HostlistError, expand_untrusted, fold, fold_sorted
from protocol.messages import JobDescription

MAX_NAME_LEN, MAX_PATH_LEN, MAX_LINE_LEN = 1024, 4096, 128 * 1024
"""The maximum lengths of a name, a path and a command line, in characters."""
MAX_FIELD_LENGTHS = {
    **dict.fromkeys(
        ("name", "account", "qos", "wckey", "comment", "admin_comment", "extra", "partition", "reservation", "licenses",
         "mcs_label", "network", "mail_user", "clusters", "cluster_features", "x11_magic_cookie", "x11_target",
         *gres_request.TRES_FIELDS),
        MAX_NAME_LEN,
    ),
    **dict.fromkeys(
        ("work_dir", "std_in", "std_out", "std_err", "container", "features", "prefer", "batch_features"), MAX_PATH_LEN
    ),
    "submit_line": 1024 * 1024,
}  # fmt: skip
"""Limits by field. Other strings may have MAX_LINE_LEN characters; lists may be as long as a program's arguments."""
_MAX_LIST_LENGTHS = {"argv": 2048 * 1024, "spank_job_env": 2048 * 1024}
_STRING_FIELDS = tuple(
    field.name
    for field in msgspec.structs.fields(JobDescription)
    if field.type == str | None and field.name != "script"
)
_GET_STRINGS, _LIMITS = (
    attrgetter(*_STRING_FIELDS),
    tuple(MAX_FIELD_LENGTHS.get(name, MAX_LINE_LEN) for name in _STRING_FIELDS),
)
_SMALLEST_LIMIT = min(_LIMITS)
"""If the total length of all strings is within this limit, no single string can be too long."""
_MAX_NODES, _MAX_NODE_COUNTS = 65_536, 1024
_MAX_BEGIN_S = 253_402_214_400
"""31 December 9999: effectively never, but still a valid date in every time zone."""
_TASK_LIST = re.compile(r"_\[[-,0-9]*\]")
_NO_GPU_PARTS = (
    "no node offers parts of a GPU: that needs a cluster without a slurm.conf, and a current flurmd that has detected "
    "its GPUs"
)


def parse_job_desc(record: JobDescription, context: Context) -> Changes | Rejected:
    """Validate a job description and return the job fields that it sets, or a rejection."""
    if is_too_long(record) or len(record.submit_line or "") > context.config.max_submit_line_size:
        return Rejected(Refusal.PATHNAME_TOO_LONG)
    # Steps reserve their ports from the whole range, so a job's --resv-ports only has to fit into it.
    if record.resv_port_cnt != NO_VAL16 and record.resv_port_cnt > len(range(*context.config.mpi_ports or (0, 0))):
        return Rejected(Refusal.PORTS_INVALID)
    fields = fields_from_desc(record)
    refusal = unsupported.check_supported(record, context.cluster.settings) or _normalize_node_lists(
        fields, record.task_dist
    )
    if refusal is None and record.job_size_str:
        refusal = _add_node_counts(fields, record.job_size_str)
    if refusal is None:
        refusal = _validate_requirements(record, fields, context)
    if refusal is not None:
        return refusal
    if record.account:  # Slurm's scancel lowers its -A option, and then compares exactly.
        fields["account"] = ascii_lower(record.account)
    if record.begin_time > _MAX_BEGIN_S:
        fields["begin_s"] = _MAX_BEGIN_S
    cap_switch_wait(fields, context.config.max_switch_wait)
    return fields


def _validate_requirements(record: JobDescription, fields: Changes, context: Context) -> Rejected | None:
    """Validate a job's features, dependency syntax, reservation, licenses and GRES."""
    if fields.get("features") and not is_expression(str(fields["features"])):
        return Rejected(Refusal.INVALID_FEATURE)
    if fields.get("features") and has_zero_count(str(fields["features"])):
        return Rejected(Refusal.INVALID_FEATURE)
    if fields.get("prefer") and has_zero_count(str(fields["prefer"])):
        return Rejected(Refusal.INVALID_PREFER)
    if fields.get("batch_features") and not is_expression(str(fields["batch_features"])):
        return Rejected(Refusal.BATCH_CONSTRAINT)
    if _mixes_separators(record.dependency or "") and slurm_versions.rejects_mixed_separators(context.version):
        return Rejected(Refusal.DEPENDENCY)
    if fields.get("reservation") and not context.cluster.reservations:
        return Rejected(Refusal.RESERVATION_INVALID)
    if fields.get("licenses") and not may_request(context.cluster, str(fields["licenses"])):
        return Rejected(Refusal.INVALID_LICENSES)
    if not fields.keys().isdisjoint(gres_request.TRES_FIELDS) and (rejection := _validate_gres(fields, context)):
        return rejection
    return tres_per_task.check_job_request(record.tres_per_task, context) if record.tres_per_task else None


def cap_switch_wait(fields: Changes, max_wait_s: int) -> None:
    """Limit the wait time of --switches in `fields` to SchedulerParameters=max_switch_wait."""
    if fields.get("req_switch") or "wait_for_switch_s" in fields:
        wait_s = fields.get("wait_for_switch_s", max_wait_s)
        fields["wait_for_switch_s"] = min(wait_s if isinstance(wait_s, int) else max_wait_s, max_wait_s)


def is_too_long(record: JobDescription) -> bool:
    """Return whether any string or list exceeds its limit. Script and environment are checked elsewhere."""
    texts = _GET_STRINGS(record)
    may_exceed = sum(map(len, filter(None, texts))) > _SMALLEST_LIMIT
    return (may_exceed and any(map(gt, (len(text or "") for text in texts), _LIMITS))) or any(
        sum(map(len, filter(None, getattr(record, name)))) > limit for name, limit in _MAX_LIST_LENGTHS.items()
    )


def has_ordinary_texts(record: JobDescription, context: Context) -> bool:
    """Return True if it is clear that `parse_job_desc` accepts the strings that differ between similar jobs."""
    texts = (
        record.name, record.comment, record.work_dir, record.std_in, record.std_out, record.std_err, record.array_inx,
        record.dependency,
    )  # fmt: skip
    return (
        max(map(len, filter(None, texts)), default=0) <= _SMALLEST_LIMIT
        and len(record.submit_line or "") <= min(context.config.max_submit_line_size, MAX_FIELD_LENGTHS["submit_line"])
        and sum(map(len, filter(None, record.argv))) <= _MAX_LIST_LENGTHS["argv"]
        and "?" not in (record.dependency or "")
    )


def parse_dependencies(record: JobDescription) -> tuple[Dependency, ...] | Rejected | None:
    """Return a description's dependencies: () if it clears them, None if unset, a rejection if invalid."""
    if record.dependency is None:
        return None
    parsed = dependencies.parse(record.dependency) if record.dependency not in ("", "0") else ()
    if parsed is None or any(not dep.job_id and dep.kind != SINGLETON for dep in parsed):
        return Rejected(Refusal.DEPENDENCY)
    return parsed


def _mixes_separators(dependency: str) -> bool:
    """Return whether a dependency uses both `?` and `,`, ignoring commas in array task lists."""
    return "?" in dependency and "," in _TASK_LIST.sub("", dependency)


def _normalize_node_lists(fields: Changes, distribution: int) -> Rejected | None:
    """Normalize the required and excluded node lists in place. Reject invalid or overlapping lists."""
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
        # With an arbitrary distribution the list gives each task's node, so order and duplicates matter.
        is_per_task = field == "required_nodes" and distribution_method(distribution) == ARBITRARY
        fields[field] = fold(names) if is_per_task else fold_sorted(set(names))
    return None


def _add_node_counts(fields: Changes, text: str) -> Rejected | None:
    """Add the node counts of `-N 1,2,4` to `fields`, or return a rejection if they are invalid."""
    mask = parse_tasks(text, _MAX_NODES + 1)
    if mask is None or mask.bit_count() > _MAX_NODE_COUNTS:
        return Rejected(
            Refusal.INVALID_NODE_COUNT,
            f"--nodes accepts at most {_MAX_NODE_COUNTS} node counts, each no larger than {_MAX_NODES}",
        )
    # Like slurmctld, use only the range if the client has reduced it to the number of tasks.
    if mask.bit_length() - 1 == fields.get("max_nodes"):
        fields["node_counts"] = tuple(bit_indexes(mask))
    return None


def _validate_gres(fields: Changes, context: Context) -> Rejected | None:
    """Return the error for a malformed GRES string or a nonzero request for an unknown GRES, else None."""
    try:
        counts = [gres_request.parse_gres_counts(str(fields.get(key))) for key in gres_request.TRES_FIELDS]
    except gres_request.InvalidGresError as error:
        return Rejected(error.refusal)
    names = {name for parsed in counts for (name, _), count in parsed.items() if count}
    nodes = context.cluster.nodes.values()
    for name in names.difference((context.config.gres_types or "").split(",")):
        if name == GPU_MIB:
            if not any(device.memory_mib for node in nodes for device in node.devices):
                return Rejected(Refusal.INVALID_GRES, _NO_GPU_PARTS + ", and for --gpu-mem their memory size")
        elif not any(device.name == name for node in nodes for device in node.devices):
            return Rejected(Refusal.INVALID_GRES, _NO_GPU_PARTS if name == MILLIGPU else None)
    return None
