"""The C baseline of the wire benchmark, which packs the same values with libslurmfull.

Only slurmctld can pack whole job records, but libslurmfull exports the field packers that it uses. Each record is
therefore flattened to a list of values in wire order. For each distinct sequence of types, a generated C function calls
one packer per field. The program packs all records repeatedly into a buffer that the library grows, and its output must
equal FLURM's.

The result is a lower bound for slurmctld, which also has to look the values up. Bitmaps are passed as preformatted
strings.
"""

import shutil
import subprocess
from collections.abc import Iterable
from pathlib import Path
from struct import Struct
from typing import Any

from bench.load import BenchError
from protocol.compiler import resolve_layout
from protocol.schema import (
    EXPRESSION_NAMES,
    Entry,
    Field,
    If,
    Nested,
    Record,
    Scalar,
    Simple,
    Vector,
    WireType,
    double,
    epoch,
    string,
)

LIBRARY = Path("/usr/lib/x86_64-linux-gnu/slurm-wlm/libslurmfull.so")

FlatRecord = tuple[tuple[str, ...], list[Any]]
"""The wire type names and the values of one record's fields."""

_U32, _U64, _F64 = Struct("<I"), Struct("<Q"), Struct("<d")
_PACK_CALLS = {
    "u8": "slurm_pack8((uint8_t)v[{0}].number, b);",
    "u16": "slurm_pack16((uint16_t)v[{0}].number, b);",
    "u32": "slurm_pack32((uint32_t)v[{0}].number, b);",
    "u64": "slurm_pack64(v[{0}].number, b);",
    "epoch": "slurm_pack_time((time_t)v[{0}].number, b);",
    "boolean": "slurm_packbool(v[{0}].number != 0, b);",
    "double": "slurm_packdouble(v[{0}].real, b);",
    "string": "text(v[{0}].text, b);",
}

_PROGRAM_TEMPLATE = r"""
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <stdbool.h>
#include <string.h>
#include <time.h>

typedef struct { uint32_t magic; char *head; uint32_t size, processed; bool mapped; } buffer;
typedef union { uint64_t number; double real; char *text; } value;
extern buffer *init_buf(uint32_t size);
extern void slurm_free_buf(buffer *);
extern void slurm_pack8(uint8_t, buffer *);
extern void slurm_pack16(uint16_t, buffer *);
extern void slurm_pack32(uint32_t, buffer *);
extern void slurm_pack64(uint64_t, buffer *);
extern void slurm_pack_time(time_t, buffer *);
extern void slurm_packbool(bool, buffer *);
extern void slurm_packdouble(double, buffer *);
extern void slurm_packmem(void *, uint32_t, buffer *);

static inline void text(char *s, buffer *b) { slurm_packmem(s, s ? strlen(s) + 1 : 0, b); }

@FUNCTIONS@
typedef void (*packer)(const value *, buffer *);
static const packer packers[] = { @NAMES@ };
static const char *const kinds[] = { @KINDS@ };

static void need(void *into, size_t size, FILE *f) { if (size && fread(into, size, 1, f) != 1) exit(3); }

static value *read_record(uint32_t shape, FILE *f) {
    const char *k = kinds[shape];
    value *v = calloc(strlen(k) + 1, sizeof(value));
    for (int i = 0; k[i]; i++) {
        if (k[i] != 't') { need(&v[i], 8, f); continue; }
        uint32_t size; need(&size, 4, f);
        if (size != UINT32_MAX) { v[i].text = calloc(size + 1, 1); need(v[i].text, size, f); }
    }
    return v;
}

int main(int argc, char **argv) {
    uint32_t count, rounds = atoi(argv[3]);
    FILE *f = fopen(argv[1], "rb"); if (!f) return 2;
    need(&count, 4, f);
    uint32_t *shape = calloc(count, 4); value **v = calloc(count, sizeof *v);
    for (uint32_t i = 0; i < count; i++) { need(&shape[i], 4, f); v[i] = read_record(shape[i], f); }
    for (uint32_t r = 0; r < rounds; r++) {
        struct timespec a, z;
        clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &a);
        buffer *b = init_buf(16384);
        for (uint32_t i = 0; i < count; i++) packers[shape[i]](v[i], b);
        clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &z);
        printf("%.6f\n", (z.tv_sec - a.tv_sec) * 1e3 + (z.tv_nsec - a.tv_nsec) / 1e6);
        if (r == rounds - 1) { FILE *o = fopen(argv[2], "wb"); fwrite(b->head, b->processed, 1, o); fclose(o); }
        slurm_free_buf(b);
    }
    return 0;
}
"""


def is_available() -> bool:
    """Return whether libslurmfull and a C compiler are installed."""
    return LIBRARY.exists() and shutil.which("cc") is not None


def measure_pack_ms(records: list[Record], version: int, expected: bytes, rounds: int, directory: Path) -> list[float]:
    """Pack `records` with Slurm's C library and return the CPU milliseconds of each round.

    A program for this is generated and compiled in `directory`. Raises `BenchError` if it fails or its output differs
    from `expected`.
    """
    flat_records = [flatten_record(record, version) for record in records]
    shapes = list(dict.fromkeys(kinds for kinds, _ in flat_records))
    program, input_path, output_path = directory / "pack", directory / "records", directory / "packed"
    _compile(_generate_source(shapes), program)
    input_path.write_bytes(
        _U32.pack(len(flat_records)) + b"".join(_serialize_record(flat, shapes.index(flat[0])) for flat in flat_records)
    )
    process = subprocess.run(
        [program, input_path, output_path, str(rounds)], capture_output=True, text=True, check=False
    )
    if process.returncode:
        raise BenchError(f"the C encoder benchmark exited with status {process.returncode}: {process.stderr.strip()}")
    if output_path.read_bytes() != expected:
        raise BenchError("cannot compare timings: libslurmfull and FLURM encode these records differently")
    return [float(line) for line in process.stdout.split()]


def flatten_record(record: Record, version: int) -> FlatRecord:
    """Flatten a record to its primitive values in wire order, including counts and bitmap strings."""
    pairs = list(_flatten_fields(record, resolve_layout(type(record), version), version))
    return tuple(kind for kind, _ in pairs), [value for _, value in pairs]


def _flatten_fields(record: Record, entries: tuple[Entry, ...], version: int) -> Iterable[tuple[str, Any]]:
    """Yield a (type name, value) pair for each primitive that the schema entries encode."""
    for entry in entries:
        match entry:
            case Field(name, wire_type):
                yield from _flatten_value(getattr(record, name), wire_type, version)
            case If(condition, if_true, if_false):
                is_true = eval(condition, dict(EXPRESSION_NAMES), _FieldNamespace(record))
                yield from _flatten_fields(record, if_true if is_true else if_false, version)
            case _:
                raise BenchError(f"{type(record).__name__}: the C encoder benchmark does not support {entry!r}")


def _flatten_value(value: Any, wire_type: WireType, version: int) -> Iterable[tuple[str, Any]]:
    """Yield the (type name, value) pairs that encode one field."""
    match wire_type:
        case Scalar(name=kind):
            yield kind, value
        case Simple(name="string"):
            yield "string", value
        case Simple(name="bits"):
            yield "u32", 0xFFFFFFFE if value is None else value.size
            if value is not None:
                yield "string", f"0x{value.mask:0{(value.size + 3) // 4}X}" if value.size else "0x"
        case Vector(of=inner):
            yield "u32", len(value)
            for item in value:
                yield from _flatten_value(item, inner, version)
        case Nested(record=inner):
            yield from _flatten_fields(value, resolve_layout(inner, version), version)
        case _:
            raise BenchError(f"the C encoder benchmark does not support {wire_type!r}")


class _FieldNamespace(dict[str, Any]):
    """A record's fields as a namespace for evaluating schema conditions."""

    def __init__(self, record: Record) -> None:
        """Map each field name of a Slurm protocol record to its value."""
        super().__init__((name, getattr(record, name)) for name in record.__struct_fields__)


def _serialize_record(record: FlatRecord, shape_index: int) -> bytes:
    """Serialize a record's field values as input for the C program that times Slurm's packers.

    `shape_index` selects the generated C function for the record's sequence of field types.
    """
    parts = [_U32.pack(shape_index)]
    for kind, value in zip(*record, strict=True):
        if kind == string.name:
            raw = None if value is None else value.encode("utf-8", "surrogateescape")
            parts.append(_U32.pack(_NULL_STRING_LENGTH) if raw is None else _U32.pack(len(raw)) + raw)
        elif kind == double.name:
            parts.append(_F64.pack(value))
        else:
            parts.append(_U64.pack(value & 0xFFFF_FFFF_FFFF_FFFF if kind == epoch.name else int(value)))
    return b"".join(parts)


_NULL_STRING_LENGTH = 0xFFFFFFFF


def _generate_source(shapes: list[tuple[str, ...]]) -> str:
    """Generate the C program that times libslurmfull's packers.

    It has one packing function for each sequence of field types in `shapes`.
    """
    functions = []
    for number, kinds in enumerate(shapes):
        calls = "\n".join("    " + _PACK_CALLS[kind].format(index) for index, kind in enumerate(kinds))
        functions.append(f"static void pack_{number}(const value *v, buffer *b) {{\n{calls}\n}}\n")
    letters = ["".join("t" if kind == string.name else "n" for kind in kinds) for kinds in shapes]
    return (
        _PROGRAM_TEMPLATE.replace("@FUNCTIONS@", "\n".join(functions))
        .replace("@NAMES@", ", ".join(f"pack_{number}" for number in range(len(shapes))))
        .replace("@KINDS@", ", ".join(f'"{text}"' for text in letters))
    )


def _compile(source: str, program: Path) -> None:
    """Compile the C `source` to `program`, linked with libslurmfull. Raises `BenchError`."""
    file = program.with_suffix(".c")
    file.write_text(source)
    command = ["cc", "-O2", "-o", str(program), str(file), str(LIBRARY), f"-Wl,-rpath,{LIBRARY.parent}"]
    process = subprocess.run(command, capture_output=True, text=True, check=False)
    if process.returncode:
        raise BenchError(f"cannot compile against {LIBRARY.name}: {process.stderr.strip()}")
