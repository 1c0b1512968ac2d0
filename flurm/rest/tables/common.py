"""Codecs shared by several tables: exit codes, job and step IDs, TRES counts and QOS."""

import re
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any, NamedTuple

from flurm.core.records.name_case import ascii_lower
from flurm.rest.codecs import LIMIT16, LIMIT32, LIMIT64, TEXT, U32, U64, Codec, Schemas, read_csv, read_int
from flurm.rest.record_codec import Flag, FlagSet, ListOf, RecordCodec, Row, whole_record
from flurm.rest.request_context import RequestContext
from flurm.slurm import tres
from flurm.slurm.array_tasks import format_task_expression
from protocol import messages as wire
from protocol.constants import INFINITE, INFINITE64, MEM_PER_CPU, NO_VAL, NO_VAL16, NO_VAL64, JobReason
from protocol.field_constants import Signal, SpecialStep
from protocol.job_ids import JOB_ID_PATTERN, format_het_suffix

_CORE_DUMPED = 0x80
_EXIT_STATUSES = ("INVALID", "PENDING", "SUCCESS", "ERROR", "SIGNALED", "CORE_DUMPED")
_STEP_NAMES = {**{int(record): record.name.lower() for record in SpecialStep}, int(SpecialStep.PENDING): "TBD"}
_REASONS = {int(record): record.text for record in JobReason}
_SIGNALS = {int(record): record.name for record in Signal if 0 < record < 32}
_JOB_SELECTOR = re.compile(
    f"({JOB_ID_PATTERN})" + r"(?:_([0-9]{1,9})|\+([0-9]{1,9}))?(?:\.([0-9]{1,9}|batch|extern|interactive))?"
)
_PLACEHOLDER = re.compile(r"%([0-9]?)(.)")


def _classify_wait_status(status: int) -> int:
    """Classify a wait status as PENDING (1), SUCCESS (2), ERROR (3), SIGNALED (4) or CORE_DUMPED (5)."""
    if status == NO_VAL:
        return _EXIT_STATUSES.index("PENDING")
    if status & 0x7F:
        return _EXIT_STATUSES.index("SIGNALED")
    return _EXIT_STATUSES.index("CORE_DUMPED" if status & _CORE_DUMPED else "ERROR" if status else "SUCCESS")


def _termination_signal(status: int) -> int:
    """Return the signal number in a wait status, or NO_VAL16 if there is none."""
    return status & 0x7F if status & 0x7F and status != NO_VAL else NO_VAL16


EXIT = RecordCodec(
    "exit",
    Row(
        "status",
        FlagSet(*(Flag(text, number, INFINITE) for number, text in enumerate(_EXIT_STATUSES))),
        _classify_wait_status,
    ),
    Row("return_code", LIMIT32, lambda status: NO_VAL if status & 0x7F else status >> 8 & 0xFF),
    Row("signal.id", LIMIT16, _termination_signal),
    Row("signal.name", TEXT, lambda status: _SIGNALS.get(_termination_signal(status))),
)


def _read_signal(data: Any, context: RequestContext) -> int:
    """Read a signal number from a JSON number or a name with optional SIG prefix. Raises ValueError."""
    name = str(data).upper().removeprefix("SIG")
    if name in Signal.__members__:
        return int(Signal[name])
    if not name.isdecimal():
        raise ValueError("expected a signal name or number")
    return read_int(name, 0, NO_VAL16 - 1)


SIGNAL = TEXT._replace(read=_read_signal)


class _ExitCodeCodec:
    """A JSON codec for a wait status that REST requests can also set, by exit code or signal."""

    _FIELDS = RecordCodec(
        "given_exit",
        EXIT.rows[0],
        Row("return_code", LIMIT32),
        Row("signal.id", LIMIT16, "number"),
        Row("signal.name", TEXT, "name"),
        factory=lambda: SimpleNamespace(return_code=NO_VAL, number=NO_VAL16, name=""),
    )
    write, schema = EXIT.write, EXIT.schema

    def read(self, data: Any, context: RequestContext) -> int:
        """Convert an object with a signal or a return code to a wait status. The signal takes precedence."""
        fields = self._FIELDS.read(data, context)
        if fields.number != NO_VAL16 or fields.name:
            return read_int(_read_signal(fields.name, context) if fields.number == NO_VAL16 else fields.number, 0, 0x7E)
        if fields.return_code == NO_VAL:
            raise ValueError("expected return_code or signal")
        return read_int(fields.return_code, 0, 0xFF) << 8


WRITABLE_EXIT = _ExitCodeCodec()
REASON = TEXT._replace(write=lambda number, _: _REASONS.get(number, "InvalidReason"))
STEP = TEXT._replace(write=lambda number, _: "" if number == NO_VAL else _STEP_NAMES.get(number) or str(number))


def format_step_id(step: wire.StepId) -> str:
    """Format a step ID, such as `17.0`, `17.batch` or `17.0+1`."""
    return f"{step.job_id}.{_STEP_NAMES.get(step.step_id, step.step_id)}{format_het_suffix(step.step_het_comp)}"


def parse_job_selector(data: Any, context: RequestContext | None = None) -> wire.SelectedStep:
    """Parse a job or step ID such as `17`, `17_3`, `17+1` or `17.batch`. Raises ValueError if invalid."""
    if not (match := _JOB_SELECTOR.fullmatch(str(data))) or not int(match[1]):
        raise ValueError("expected a job id such as 17, 17_3 or 17+1")
    by_name = {name: number for number, name in _STEP_NAMES.items()}
    job, task, component, step = (by_name.get(group) or int(group or NO_VAL) for group in match.groups())
    return wire.SelectedStep(wire.StepId(0, job, step, NO_VAL), task, component)


def format_array_tasks(text: str | None, throttle: int) -> str:
    """Format an array's remaining task IDs with its throttle, such as `3-9%2`."""
    ranges = format_task_expression(text or "")
    return f"{ranges}%{throttle}" if ranges and throttle and "%" not in ranges else ranges


def expand_stdio_path(pattern: str | None, work_dir: str | None, values: Mapping[str, object]) -> str:
    """Expand the % placeholders of a filename pattern from `values` and resolve it against `work_dir`."""
    if not pattern:
        return ""

    def substitute(match: re.Match[str]) -> str:
        """Return the value of one % placeholder, zero-padded if numeric. Unknown placeholders are kept."""
        value = "%" if match[2] == "%" else values.get(match[2])
        return f"{value:0{match[1] or 0}d}" if isinstance(value, int) else match[0] if value is None else str(value)

    path = pattern.replace("\\", "") if "\\" in pattern else _PLACEHOLDER.sub(substitute, pattern)
    return path if path.startswith("/") or not work_dir else f"{work_dir}/{path}"


def _write_memory_per_cpu(memory: int, context: RequestContext) -> Any:
    """Convert a Slurm memory limit to JSON if it is per CPU, or else to an unset number."""
    is_per_cpu = memory & MEM_PER_CPU and memory not in (NO_VAL64, INFINITE64)
    return LIMIT64.write(memory & ~MEM_PER_CPU if is_per_cpu else NO_VAL64, context)


MEMORY_PER_CPU = LIMIT64._replace(write=_write_memory_per_cpu)
MEMORY_PER_NODE = LIMIT64._replace(
    write=lambda mib, context: LIMIT64.write(NO_VAL64 if mib & MEM_PER_CPU else mib, context)
)
"""The protocol has one number for both limits. Its highest bit is set for memory per CPU."""

_TRES_ROWS = (
    Row("type", TEXT),
    Row("name", TEXT),
    Row("id", U32),
    Row("count", U64._replace(read=lambda data, _: read_int(data, -1, (1 << 63) - 1))),
)
TRES_COUNT = RecordCodec("tres", *_TRES_ROWS, factory=wire.DbTresNoalloc)


def parse_tres_records(text: str | None, context: RequestContext) -> list[wire.DbTresNoalloc]:
    """Convert a TRES string such as `1=4,2=1000` to named records, skipping unknown IDs and negative counts."""
    pairs = ((context.tres.get(tres_id), count) for tres_id, count in tres.parse_amounts(text).items())
    return [
        wire.DbTresNoalloc(0, count, record.id, record.name, record.type)
        for record, count in pairs
        if record and count >= 0
    ]


class _TresListCodec:
    """A codec between a TRES string of `id=count` pairs and a JSON list. A count of -1 removes a limit."""

    def write(self, text: str | None, context: RequestContext) -> Any:
        """Convert a TRES string such as `1=4,2=1000` to a JSON list of {type, name, id, count} objects."""
        return ListOf(TRES_COUNT).write(parse_tres_records(text, context), context)

    def read(self, data: Any, context: RequestContext) -> str | None:
        """Convert a JSON list of TRES to an `id=count` string. Raises ValueError for an unknown TRES."""
        return tres.format_amounts(
            {_resolve_tres_id(record, context): record.count for record in ListOf(TRES_COUNT).read(data, context)}
        )

    def schema(self, version: int, schemas: Schemas) -> dict[str, Any]:
        """Return the OpenAPI schema of a list of {type, name, id, count} objects."""
        return ListOf(TRES_COUNT).schema(version, schemas)


def _resolve_tres_id(requested: wire.DbTresNoalloc, context: RequestContext) -> int:
    """Return the ID of a TRES given by type and name, or by ID. Raises ValueError if it is unknown."""
    name = tres.format_name(requested.type or "", requested.name).lower()
    for record in context.tres.values():
        if tres.format_name(record.type or "", record.name).lower() == name or (not name and record.id == requested.id):
            return record.id
    raise ValueError(f"there is no TRES {name[:64] or requested.id!r}")


TRES_LIST = _TresListCodec()


def resolve_qos_id(data: Any, context: RequestContext) -> int:
    """Return the ID of a QOS given by name or ID, or 0 if empty. Raises ValueError if it is unknown."""
    text = ascii_lower(TEXT.read(data, context))
    qos_id = next((number for number, name in context.qos.items() if text in (ascii_lower(name), str(number))), 0)
    if text and not qos_id:
        raise ValueError(f"there is no QOS {text[:64]!r}")
    return qos_id


def _sign_of(item: str) -> str:
    return item[0] if item[0] in "+-" else ""


def _read_qos_list(data: Any, context: RequestContext) -> list[str]:
    """Convert QOS names to ID strings, keeping any leading + or -."""
    return [_sign_of(name) + str(resolve_qos_id(name.lstrip("+-"), context)) for name in read_csv(data)]


def _write_qos_list(ids: list[str] | None, context: RequestContext) -> list[str]:
    """Convert QOS ID strings to names, keeping any leading + or - and skipping unknown IDs."""
    pairs = ((_sign_of(item), context.qos.get(abs(int(item)))) for item in ids or () if item)
    return [sign + name for sign, name in pairs if name]


QOS = TEXT._replace(write=lambda number, context: context.qos.get(number, "") if number else "", read=resolve_qos_id)
QOS_LIST = TEXT._replace(
    json_schema={"type": "array", "items": TEXT.json_schema}, write=_write_qos_list, read=_read_qos_list
)


class ComputedCodec(NamedTuple):
    """A codec that writes a value computed from the whole record and the request context."""

    codec: Codec
    compute: Any

    def write(self, record: Any, context: RequestContext) -> Any:
        """Compute the field's value from the whole record and convert it to JSON with the wrapped codec."""
        return self.codec.write(self.compute(record, context), context)

    def read(self, data: Any, context: RequestContext) -> Any:
        """Parse JSON data with the wrapped codec, without computing anything."""
        return self.codec.read(data, context)

    def schema(self, version: int, schemas: Schemas) -> dict[str, Any]:
        """Return the OpenAPI schema of the wrapped codec."""
        return self.codec.schema(version, schemas)


def computed_row(key: str, codec: Codec, compute: Any, **versions: int) -> Row:
    """Define a read-only JSON field of a REST response whose value is `compute(record, context)`.

    `versions` may give the first and last API version that has it, as `since` and `until`.
    """
    return Row(key, ComputedCodec(codec, compute), whole_record, **versions)  # type: ignore[arg-type]
