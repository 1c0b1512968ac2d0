"""Many records that differ in few fields: the bytes of one, with holes into which those of the others are put.

A `Stencil` knows where the holes are in one version. They are of two kinds: sets of fields that go together, and
numbers. A record's bytes, the very same that `protocol.codec.pack` makes, come about in three steps, each cheaper than
the one before and repeated only where records differ in what it takes:

    cut      what lies between the holes of one record
    press    that and the `forms` of each set make a blank
    fill     a blank and the numbers make the bytes

Nothing is checked beyond what packing needs: a value that does not fit raises one of `UNFIT`, and the codec says why.
"""

from __future__ import annotations

import linecache
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from itertools import groupby
from operator import attrgetter, call
from struct import Struct
from struct import error as StructError
from typing import Any

from protocol import versions
from protocol.codec import pack
from protocol.forms import TEXT, text_form
from protocol.layout import SchemaError, resolve
from protocol.schema import Entry, Field, If, Nested, Record, Scalar, Vector, WireType, bits, double, string, u32
from protocol.wire import bits_form

__all__ = ["UNFIT", "Blank", "Forms", "Stencil"]

Forms = tuple[bytes, ...]
UNFIT = (StructError, ValueError, AttributeError, TypeError, OverflowError)
Blank = tuple[Any, ...]
"""All of a record but its numbers: what packs it, and the bytes between them."""

_MOST_LAYOUTS = 1024
_SOURCE = """\
def press(cut, {sets}):
{joins}
    return packer({lengths}), {pieces}

def fill(blank, {numbers}):
    return blank[0]({packed})
"""


class Stencil:
    """Of a record in a version. Raises SchemaError for a table with more than plain fields and conditions.

    sets: by a name, fields of any type.
    numbers: fields of whole numbers, those of a record in it as `outer.inner`. The version may lack some of either.
    given: the fields that the table's conditions ask for, as all records have them.
    """

    press: Callable[..., Blank]
    """From what was cut, and the forms of each set."""
    fill: Callable[..., bytes]
    """From a blank, and the numbers."""

    def __init__(
        self,
        record: type[Record],
        version: int,
        sets: Mapping[str, Sequence[str]],
        numbers: Sequence[str],
        given: Mapping[str, object],
    ) -> None:
        opened = {name.partition(".")[0] for name in numbers if "." in name}
        fields = list(_flat(resolve(record, version), version, given, opened))
        in_sets = {name: f"{key}[{at}]" for key, names in sets.items() for at, name in enumerate(names)}
        own = {field.name: _maker(field.type, version, text_form) for field in fields if field.name in in_sets}
        self._sets = {key: [own.get(name, _nothing) for name in names] for key, names in sets.items()}
        fixed = [field for field in fields if field.name not in in_sets and field.name not in numbers]
        self._values = attrgetter(*(field.name for field in fixed))
        self._makers = [_maker(field.type, version, TEXT.__getitem__) for field in fixed]
        self._gaps: list[slice] = []

        layout, joined, packed = ">", list[str](), list[str]()
        for are_numbers, group in groupby(fields, lambda field: field.name in numbers):
            run = list(group)
            if are_numbers:
                layout += "".join(field.type.code for field in run)  # type: ignore[attr-defined]
                packed += (_variable(field.name) for field in run)
            else:
                layout += "%ds"
                joined.append(f"join(({', '.join(self._pieces(run, in_sets))},))")
                packed.append(f"blank[{len(joined)}]")
        source = _SOURCE.format(
            sets=", ".join(sets),
            joins="\n".join(f"    p{at} = {each}" for at, each in enumerate(joined)),
            lengths=", ".join(f"len(p{at})" for at in range(len(joined))),
            pieces=", ".join(f"p{at}" for at in range(len(joined))),
            numbers=", ".join(map(_variable, numbers)),
            packed=", ".join(packed),
        )
        packer = lru_cache(_MOST_LAYOUTS)(lambda *lengths: Struct(layout % lengths).pack)
        made = _run(source, f"<stencil {record.__name__} {versions.name(version)}>", join=b"".join, packer=packer)
        self.press, self.fill = made["press"], made["fill"]

    def cut(self, record: Record) -> Forms:
        """What lies between the holes of this record."""
        forms = list(map(call, self._makers, self._values(record)))
        return tuple(map(b"".join, map(forms.__getitem__, self._gaps)))

    def forms(self, of_set: str, values: Sequence[object]) -> Forms:
        """Those of the values of a set's fields."""
        return tuple(map(call, self._sets[of_set], values))

    def _pieces(self, run: list[Field], in_sets: Mapping[str, str]) -> Iterator[str]:
        """Where `press` finds the bytes of these fields; notes the gaps among them."""
        for hole, group in groupby(run, lambda field: in_sets.get(field.name)):
            yield hole or f"cut[{len(self._gaps)}]"
            if hole is None:
                start = self._gaps[-1].stop if self._gaps else 0
                self._gaps.append(slice(start, start + len(list(group))))


def _run(source: str, filename: str, **names: Any) -> dict[str, Any]:
    linecache.cache[filename] = (len(source), None, source.splitlines(keepends=True), filename)
    exec(compile(source, filename, "exec"), names)  # noqa: S102 made here, from the tables
    return names


def _flat(entries: tuple[Entry, ...], version: int, given: Mapping[str, object], opened: set[str]) -> Iterator[Field]:
    for entry in entries:
        match entry:
            case If(condition, then, otherwise):
                holds = eval(condition, {}, given)  # noqa: S307 from the tables
                yield from _flat(then if holds else otherwise, version, given, opened)
            case Field(name, Nested(record)) if name in opened:
                inner = _flat(resolve(record, version), version, {}, set())
                yield from (Field(f"{name}.{field.name}", field.type) for field in inner)
            case Field():
                yield entry
            case _:
                raise SchemaError(f"cannot pre-encode a Slurm record for reuse: unsupported field {entry!r}")


def _maker(of: WireType, version: int, text: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
    match of:
        case Scalar(code=code):
            number = Struct(">" + code).pack
            return (lambda value: number(value * 1e6)) if of is double else number
        case Nested():
            return partial(pack, version=version)
        case Vector(of=each):
            count, one = _maker(u32, version, text), _maker(each, version, text)
            return lambda values: count(len(values)) + b"".join(map(one, values))
    if of is string or of is bits:
        return text if of is string else bits_form
    raise SchemaError(f"cannot pre-encode a Slurm record for reuse: unsupported field type {of!r}")


def _nothing(value: object) -> bytes:
    return b""


def _variable(name: str) -> str:
    return "v_" + name.replace(".", "_")
