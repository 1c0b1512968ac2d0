"""Tables that say how a record looks as JSON, and the kinds that are made of others: lists, and sets of words."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterable, Iterator
from enum import Enum
from operator import attrgetter
from types import SimpleNamespace
from typing import Any, NamedTuple

from flurm.rest import versions
from flurm.rest.kinds import Kind, Schemas, texts_of
from flurm.rest.scene import Failure, Scene
from protocol.constants import NO_VAL, NO_VAL16, NO_VAL64
from protocol.errno import Errno

__all__ = ["Many", "Row", "Shape", "Unread", "Word", "Words", "unheeded", "whole_record", "words"]


def whole_record(record: Any) -> Any:
    """The source of a row whose kind needs more than one field."""
    return record


class Row(NamedTuple):
    """A key, with dots where it lies within others, in the versions from `since` to `until`.

    `source` is the record's attribute, where it is not called as the key is, or a function of the record. A request's
    value goes to that attribute, or to `put(record, value)`; for a row with neither it is passed over, so that what was
    read may be sent back.
    """

    key: str
    kind: Kind
    source: str | Callable[[Any], Any] = ""
    since: int = versions.OLDEST
    until: int = versions.NEWEST
    put: Callable[[Any, Any], None] | None = None


_Tree = dict[str, "Row | _Tree"]
_Plan = list[tuple[str, Callable[[Any], Any], Callable[[Any, Scene], Any]]]


class Shape:
    """The kind of a record; `make` gives an empty one for a request to fill. An `optional` one may be None."""

    def __init__(
        self, name: str, *rows: Row, make: Callable[[], Any] = SimpleNamespace, optional: bool = False
    ) -> None:
        self.name, self.rows, self.make = name, rows, make
        self._nullable = {"nullable": True} if optional else {}
        self._plans: dict[int, _Plan] = {}

    def rows_in(self, version: int) -> list[Row]:
        """Those that a version has."""
        return [row for row in self.rows if row.since <= version <= row.until]

    def write(self, record: Any, scene: Scene) -> Any:
        if record is None:
            return None if scene.version >= 41 else {}
        if scene.version not in self._plans:
            self._plans[scene.version] = _plan(self._tree(scene.version))
        return _written(self._plans[scene.version], record, scene)

    def read(self, given: Any, scene: Scene) -> Any:
        """Raises Failure, which names the place; keys that are not known get a warning."""
        record = self.make()
        _fill(record, self._tree(scene.version), given, scene)
        return record

    def schema(self, version: int, named: Schemas) -> dict[str, Any]:
        name = f"{versions.name(version)}_{self.name}"
        if name not in named:
            named[name] = _described(self._tree(version), version, named) | self._nullable
        return {"$ref": f"#/components/schemas/{name}"}

    def _tree(self, version: int) -> _Tree:
        tree: _Tree = {}
        for row in self.rows_in(version):
            *outer, key = row.key.split(".")
            branch: Any = tree
            for each in outer:
                branch = branch.setdefault(each, {})
            branch[key] = row
        return tree


def _plan(tree: _Tree) -> _Plan:
    return [(key, *_step(each)) for key, each in tree.items()]


def _step(each: Row | _Tree) -> tuple[Callable[[Any], Any], Callable[[Any, Scene], Any]]:
    if isinstance(each, Row):
        return each.source if callable(each.source) else attrgetter(each.source or each.key), each.kind.write
    inner = _plan(each)
    return whole_record, lambda record, scene: _written(inner, record, scene)


def _written(plan: _Plan, record: Any, scene: Scene) -> dict[str, Any]:
    return {key: write(get(record), scene) for key, get, write in plan}


def _described(tree: _Tree, version: int, named: Schemas) -> dict[str, Any]:
    properties = {
        key: each.kind.schema(version, named) if isinstance(each, Row) else _described(each, version, named)
        for key, each in tree.items()
    }
    return {"type": "object", "properties": properties}


def _fill(record: Any, tree: _Tree, given: Any, scene: Scene) -> None:
    """In the order of the rows: the order of an object's keys means nothing."""
    if not isinstance(given, dict):
        raise ValueError("expected an object")
    for key in given:
        if key not in tree and len(scene.warnings) < _MOST_HINTS:
            scene.warn(_unknown(key, tree, "is an unknown field and has no effect"), key[:_LONGEST])
    for key, each in tree.items():
        if given.get(key) is None:
            continue
        try:
            if not isinstance(each, Row):
                _fill(record, each, given[key], scene)
            elif each.put is not None:
                each.put(record, each.kind.read(given[key], scene))
            elif isinstance(each.source, str):
                *outer, name = (each.source or each.key).split(".")
                setattr(attrgetter(*outer)(record) if outer else record, name, each.kind.read(given[key], scene))
        except (ValueError, Failure) as error:
            raise _within(key, error) from None


def _within(place: str, error: ValueError | Failure) -> Failure:
    if isinstance(error, ValueError):
        return Failure(f"{place}: {error}", Errno.ESLURM_DATA_CONV_FAILED, place)
    return Failure(f"{place}/{error}", error.remark.number, f"{place}/{error.remark.source}")


def _unknown(word: str, known: Iterable[str], complaint: str) -> str:
    nearest = difflib.get_close_matches(word[:_LONGEST], known, 1)
    return f"{word[:_LONGEST]!r} {complaint}" + (f"; did you mean {nearest[0]!r}?" if nearest else "")


_LONGEST, _MOST_HINTS, _MOST_ITEMS = 64, 20, 10_000


class Many(NamedTuple):
    """The kind of a list."""

    item: Kind

    def write(self, values: Iterable[Any] | None, scene: Scene) -> list[Any]:
        return [self.item.write(each, scene) for each in values or ()]

    def read(self, given: Any, scene: Scene) -> list[Any]:
        if not isinstance(given, list) or len(given) > _MOST_ITEMS:
            raise ValueError(f"expected a list of at most {_MOST_ITEMS} items")
        found = []
        for index, each in enumerate(given):
            try:
                found.append(self.item.read(each, scene))
            except (ValueError, Failure) as error:
                raise _within(str(index), error) from None
        return found

    def schema(self, version: int, named: Schemas) -> dict[str, Any]:
        return {"type": "array", "items": self.item.schema(version, named)}


class Unread(NamedTuple):
    """The kind of a value that the operation reads by itself, when it has done what that takes."""

    kind: Kind

    def write(self, value: Any, scene: Scene) -> Any:
        return self.kind.write(value, scene)

    def read(self, given: Any, scene: Scene) -> Any:
        return given

    def schema(self, version: int, named: Schemas) -> dict[str, Any]:
        return self.kind.schema(version, named)


class _Unheeded(NamedTuple):
    kind: Kind
    key: str
    why: str

    def write(self, value: Any, scene: Scene) -> Any:
        return self.kind.write(value, scene)

    def read(self, given: Any, scene: Scene) -> None:
        if given and (value := self.kind.read(given, scene)) and value not in (NO_VAL16, NO_VAL, NO_VAL64):
            scene.warn(f"{self.key!r} has no effect: {self.why}", self.key.replace(".", "/"))

    def schema(self, version: int, named: Schemas) -> dict[str, Any]:
        return self.kind.schema(version, named)


def unheeded(row: Row, why: str) -> Row:
    """The row for a request in which its key has no effect: any value but an empty one gets a warning."""
    return row._replace(kind=_Unheeded(row.kind, row.key, why), put=lambda record, value: None)


class Word(NamedTuple):
    """It is said of a number whose bits under `mask` are `value`; where it stands `alone`, no other is."""

    text: str
    value: int
    mask: int
    since: int = versions.OLDEST
    until: int = versions.NEWEST
    alone: bool = False


def words(
    enum: type[Enum], listed: str, mask: int = 0, since: int = versions.OLDEST, until: int = versions.NEWEST
) -> Iterator[Word]:
    """Words with blanks between, `WORD:MEMBER` where the member is called otherwise; without a mask each is a flag."""
    for each in listed.split():
        text, _, member = each.partition(":")
        value = enum[member or text].value
        yield Word(text, value, mask or value, since, until)


class Words:
    """The kind of a number that JSON has as a list of words: a state, flags, or both. `absent`: no word at all."""

    def __init__(self, *all_words: Word, absent: int = 0) -> None:
        self._absent = absent
        self._alone = {each.value: each.text for each in all_words if each.alone}
        self._words = {
            version: [each for each in all_words if each.since <= version <= each.until]
            for version in versions.BY_NAME.values()
        }

    def write(self, value: int, scene: Scene) -> list[str]:
        number = int(value)
        if number in self._alone:
            return [self._alone[number]]
        if number and number == self._absent:
            return []
        return [each.text for each in self._words[scene.version] if number & each.mask == each.value]

    def read(self, given: Any, scene: Scene) -> int:
        known, number = {each.text.upper(): each for each in self._words[scene.version]}, 0
        for text in (said := texts_of(given)):
            if (word := known.get(text.upper())) is None:
                raise ValueError(_unknown(text.upper(), known, "is not a valid value for this field"))
            number = number & ~word.mask | word.value
        return number if said else self._absent

    def schema(self, version: int, named: Schemas) -> dict[str, Any]:
        return {"type": "array", "items": {"type": "string", "enum": [each.text for each in self._words[version]]}}
