"""What several documents have: how a process ended, names of jobs and steps, amounts of resources, QOS."""

from __future__ import annotations

import re
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any, NamedTuple

from flurm.accounting import tres
from flurm.bridge.task_lists import as_written
from flurm.core.records.case import lowered
from flurm.rest.kinds import LIMIT16, LIMIT32, LIMIT64, TEXT, U32, U64, Kind, Schemas, texts_of, whole
from flurm.rest.scene import Scene
from flurm.rest.shapes import Many, Row, Shape, Word, Words, whole_record
from protocol import messages as wire
from protocol.constants import INFINITE, INFINITE64, MEM_PER_CPU, NO_VAL, NO_VAL16, NO_VAL64, JobReason
from protocol.field_constants import Signal, SpecialStep
from protocol.job_ids import JOB_ID, part_text

_CORE_DUMPED = 0x80
_ENDINGS = ("INVALID", "PENDING", "SUCCESS", "ERROR", "SIGNALED", "CORE_DUMPED")
_STEPS = {**{int(each): each.name.lower() for each in SpecialStep}, int(SpecialStep.PENDING): "TBD"}
_REASONS = {int(each): each.text for each in JobReason}
_SIGNALS = {int(each): each.name for each in Signal if 0 < each < 32}
_JOB_NAME = re.compile(f"({JOB_ID})" + r"(?:_([0-9]{1,9})|\+([0-9]{1,9}))?(?:\.([0-9]{1,9}|batch|extern|interactive))?")
_PATTERN = re.compile(r"%([0-9]?)(.)")


def _ending(status: int) -> int:
    """Of a wait status."""
    if status == NO_VAL:
        return _ENDINGS.index("PENDING")
    if status & 0x7F:
        return _ENDINGS.index("SIGNALED")
    return _ENDINGS.index("CORE_DUMPED" if status & _CORE_DUMPED else "ERROR" if status else "SUCCESS")


def _signal_in(status: int) -> int:
    return status & 0x7F if status & 0x7F and status != NO_VAL else NO_VAL16


EXIT = Shape(
    "exit",
    Row("status", Words(*(Word(text, number, INFINITE) for number, text in enumerate(_ENDINGS))), _ending),
    Row("return_code", LIMIT32, lambda status: NO_VAL if status & 0x7F else status >> 8 & 0xFF),
    Row("signal.id", LIMIT16, _signal_in),
    Row("signal.name", TEXT, lambda status: _SIGNALS.get(_signal_in(status))),
)


def _signal(given: Any, scene: Scene) -> int:
    name = str(given).upper().removeprefix("SIG")
    if name in Signal.__members__:
        return int(Signal[name])
    if not name.isdecimal():
        raise ValueError("expected a signal name or number")
    return whole(name, 0, NO_VAL16 - 1)


SIGNAL = TEXT._replace(read=_signal)


class _GivenExit:
    """An exit code or a signal, in the form of EXIT, as a wait status."""

    _PARTS = Shape(
        "given_exit",
        EXIT.rows[0],
        Row("return_code", LIMIT32),
        Row("signal.id", LIMIT16, "number"),
        Row("signal.name", TEXT, "name"),
        make=lambda: SimpleNamespace(return_code=NO_VAL, number=NO_VAL16, name=""),
    )
    write, schema = EXIT.write, EXIT.schema

    def read(self, given: Any, scene: Scene) -> int:
        said = self._PARTS.read(given, scene)
        if said.number != NO_VAL16 or said.name:
            return whole(_signal(said.name, scene) if said.number == NO_VAL16 else said.number, 0, 0x7E)
        if said.return_code == NO_VAL:
            raise ValueError("expected return_code or signal")
        return whole(said.return_code, 0, 0xFF) << 8


GIVEN_EXIT = _GivenExit()
REASON = TEXT._replace(write=lambda number, _: _REASONS.get(number, "InvalidReason"))
STEP = TEXT._replace(write=lambda number, _: "" if number == NO_VAL else _STEPS.get(number) or str(number))


def step_name(step: wire.StepId) -> str:
    """`17.0`, `17.batch`, `17.0+1`."""
    return f"{step.job_id}.{_STEPS.get(step.step_id, step.step_id)}{part_text(step.step_het_comp)}"


def job_named(given: Any, scene: Scene | None = None) -> wire.SelectedStep:
    """The job or step that a text means. Raises ValueError."""
    if not (found := _JOB_NAME.fullmatch(str(given))) or not int(found[1]):
        raise ValueError("expected a job id such as 17, 17_3 or 17+1")
    by_name = {name: number for number, name in _STEPS.items()}
    job, task, part, step = (by_name.get(each) or int(each or NO_VAL) for each in found.groups())
    return wire.SelectedStep(wire.StepId(0, job, step, NO_VAL), task, part)


def tasks_left(text: str | None, at_once: int) -> str:
    """Of an array: `3-9%2`."""
    written = as_written(text or "")
    return f"{written}%{at_once}" if written and at_once and "%" not in written else written


def filled_in(pattern: str | None, work_dir: str | None, known: Mapping[str, object]) -> str:
    """The path of a stream, with what is `known` in the place of its letters."""
    if not pattern:
        return ""

    def replaced(found: re.Match[str]) -> str:
        value = "%" if found[2] == "%" else known.get(found[2])
        return f"{value:0{found[1] or 0}d}" if isinstance(value, int) else found[0] if value is None else str(value)

    path = pattern.replace("\\", "") if "\\" in pattern else _PATTERN.sub(replaced, pattern)
    return path if path.startswith("/") or not work_dir else f"{work_dir}/{path}"


def _per_cpu(memory: int, scene: Scene) -> Any:
    is_per_cpu = memory & MEM_PER_CPU and memory not in (NO_VAL64, INFINITE64)
    return LIMIT64.write(memory & ~MEM_PER_CPU if is_per_cpu else NO_VAL64, scene)


MEMORY_PER_CPU = LIMIT64._replace(write=_per_cpu)
MEMORY_PER_NODE = LIMIT64._replace(
    write=lambda mib, scene: LIMIT64.write(NO_VAL64 if mib & MEM_PER_CPU else mib, scene)
)
"""The wire has one number for both, and its highest bit says which."""

_AMOUNT_ROWS = (
    Row("type", TEXT),
    Row("name", TEXT),
    Row("id", U32),
    Row("count", U64._replace(read=lambda given, _: whole(given, -1, (1 << 63) - 1))),
)
AMOUNT = Shape("tres", *_AMOUNT_ROWS, make=wire.DbTresNoalloc)


def amounts_of(written: str | None, scene: Scene) -> list[wire.DbTresNoalloc]:
    """`1=4,2=1000` as records with names."""
    found = ((scene.tres.get(number), count) for number, count in tres.amounts(written).items())
    return [wire.DbTresNoalloc(0, count, each.id, each.name, each.type) for each, count in found if each and count >= 0]


class _Amounts:
    """Resources that the wire has as one text, by id. In a request a count of -1 takes a limit away."""

    def write(self, written: str | None, scene: Scene) -> Any:
        return Many(AMOUNT).write(amounts_of(written, scene), scene)

    def read(self, given: Any, scene: Scene) -> str | None:
        return tres.text({_tres_id(each, scene): each.count for each in Many(AMOUNT).read(given, scene)})

    def schema(self, version: int, named: Schemas) -> dict[str, Any]:
        return Many(AMOUNT).schema(version, named)


def _tres_id(given: wire.DbTresNoalloc, scene: Scene) -> int:
    name = tres.name(given.type or "", given.name).lower()
    for each in scene.tres.values():
        if tres.name(each.type or "", each.name).lower() == name or (not name and each.id == given.id):
            return each.id
    raise ValueError(f"there is no TRES {name[:64] or given.id!r}")


AMOUNTS = _Amounts()


def qos_id(given: Any, scene: Scene) -> int:
    """Of a QOS by its name or id; 0 for no name. Raises ValueError."""
    word = lowered(TEXT.read(given, scene))
    found = next((number for number, name in scene.qos.items() if word in (lowered(name), str(number))), 0)
    if word and not found:
        raise ValueError(f"there is no QOS {word[:64]!r}")
    return found


def _signed_qos(given: Any, scene: Scene) -> list[str]:
    return [word[0] * (word[0] in "+-") + str(qos_id(word.lstrip("+-"), scene)) for word in texts_of(given)]


def _qos_names(ids: list[str] | None, scene: Scene) -> list[str]:
    named = ((word[0] * (word[0] in "+-"), scene.qos.get(abs(int(word)))) for word in ids or () if word)
    return [sign + name for sign, name in named if name]


QOS = TEXT._replace(write=lambda number, scene: scene.qos.get(number, "") if number else "", read=qos_id)
QOS_LIST = TEXT._replace(described={"type": "array", "items": TEXT.described}, write=_qos_names, read=_signed_qos)


class Made(NamedTuple):
    """The kind of what is first made of a record, with the names that the scene knows."""

    kind: Kind
    make: Any

    def write(self, record: Any, scene: Scene) -> Any:
        return self.kind.write(self.make(record, scene), scene)

    def read(self, given: Any, scene: Scene) -> Any:
        return self.kind.read(given, scene)

    def schema(self, version: int, named: Schemas) -> dict[str, Any]:
        return self.kind.schema(version, named)


def made(key: str, kind: Kind, make: Any, **versions: int) -> Row:
    """A row whose value `make(record, scene)` gives."""
    return Row(key, Made(kind, make), whole_record, **versions)  # type: ignore[arg-type]
