"""Composite codecs that map protocol records, lists and flag sets to JSON."""

import difflib
from collections.abc import Callable, Iterable, Iterator
from enum import Enum
from itertools import compress
from operator import attrgetter, ne
from types import SimpleNamespace
from typing import Any, NamedTuple

from flurm.rest import versions
from flurm.rest.codecs import Codec, Schemas, read_csv
from flurm.rest.request_context import ApiError, RequestContext
from protocol.constants import NO_VAL, NO_VAL16, NO_VAL64
from protocol.errno import Errno


def whole_record(record: Any) -> Any:
    """Return the record itself. This is the getter of a JSON field that derives from several fields."""
    return record


class Row(NamedTuple):
    """The mapping of one JSON key to a record, in API versions `since` to `until`. Dots nest the key.

    `source` is the record's attribute, which defaults to the key, or a function of the record. A value in a request is
    passed to `put(record, value)`, or else stored in the attribute. If there is neither, it is ignored, so that clients
    can send a response back.
    """

    key: str
    codec: Codec
    source: str | Callable[[Any], Any] = ""
    since: int = versions.OLDEST
    until: int = versions.NEWEST
    put: Callable[[Any, Any], None] | None = None


_Tree = dict[str, "Row | _Tree"]
_WritePlan = list[tuple[str, Callable[[Any], Any], Callable[[Any, RequestContext], Any]]]


class RecordCodec:
    """A converter between a Slurm protocol record and a REST JSON object, with one `Row` per key.

    `factory` creates the empty record that a request fills. An `optional` record may be None.
    """

    def __init__(
        self, name: str, *rows: Row, factory: Callable[[], Any] = SimpleNamespace, optional: bool = False
    ) -> None:
        """Define the JSON form of a protocol record by one row per key, as the OpenAPI schema `name`.

        `factory` creates the empty record that a request fills. `optional` marks the schema as nullable.
        """
        self.name, self.rows, self.factory = name, rows, factory
        self._nullable = {"nullable": True} if optional else {}
        self._plans: dict[int, _WritePlan] = {}

    def rows_in(self, version: int) -> list[Row]:
        """Return the definitions of the JSON keys that exist in a REST API version (42 means v0.0.42)."""
        return [row for row in self.rows if row.since <= version <= row.until]

    def write(self, record: Any, context: RequestContext) -> Any:
        """Convert a record to a JSON object. None becomes null, or {} before v0.0.41."""
        if record is None:
            return None if context.version >= 41 else {}
        if context.version not in self._plans:
            self._plans[context.version] = _compile_plan(self._key_tree(context.version))
        return _write_object(self._plans[context.version], record, context)

    def listing_writer(self, context: RequestContext) -> Callable[[Any], Any]:
        """Return a faster `write` for the records of one listing. Its results share data and must not be modified."""
        writer = _ListingWriter(self._key_tree(context.version), context)
        return lambda record: self.write(None, context) if record is None else writer.write(record)

    def read(self, data: Any, context: RequestContext) -> Any:
        """Build a record from a JSON object, warning about unknown keys.

        Raises ApiError with the path of an invalid field.
        """
        record = self.factory()
        _fill_record(record, self._key_tree(context.version), data, context)
        return record

    def schema(self, version: int, schemas: Schemas) -> dict[str, Any]:
        """Register the record's OpenAPI schema in `schemas` and return a reference to it."""
        name = f"{versions.format_version(version)}_{self.name}"
        if name not in schemas:
            schemas[name] = _object_schema(self._key_tree(version), version, schemas) | self._nullable
        return {"$ref": f"#/components/schemas/{name}"}

    def _key_tree(self, version: int) -> _Tree:
        """Nest the definitions of a REST API version's JSON fields into dicts by their dotted keys."""
        tree: _Tree = {}
        for row in self.rows_in(version):
            *parents, key = row.key.split(".")
            branch: Any = tree
            for parent in parents:
                branch = branch.setdefault(parent, {})
            branch[key] = row
        return tree


def _compile_plan(tree: _Tree) -> _WritePlan:
    """Precompute (JSON key, getter, converter) for each field of a nested JSON object definition.

    The getter takes the value from a protocol record, and the converter turns it into JSON data.
    """
    return [(key, *_compile_node(node)) for key, node in tree.items()]


def _compile_node(node: Row | _Tree) -> tuple[Callable[[Any], Any], Callable[[Any, RequestContext], Any]]:
    """Return the functions that get a field or nested object from a record and convert it to JSON."""
    if isinstance(node, Row):
        return node.source if callable(node.source) else attrgetter(node.source or node.key), node.codec.write
    inner = _compile_plan(node)
    return whole_record, lambda record, context: _write_object(inner, record, context)


def _write_object(plan: _WritePlan, record: Any, context: RequestContext) -> dict[str, Any]:
    """Convert a protocol record to a JSON object by applying each (key, getter, converter) in `plan`."""
    return {key: write(get(record), context) for key, get, write in plan}


class _ListingWriter:
    """A converter of successive records that converts only the values that differ from the previous record's.

    Most of a job's 130 values are defaults, and neighbors in a listing share many of the others.
    """

    def __init__(self, tree: _Tree, context: RequestContext) -> None:
        """Prepare to write the fields in `tree`. Plain attributes come first, to be read in a single call."""
        rows = {key: node for key, node in tree.items() if isinstance(node, Row)}
        names = {key: row.source or row.key for key, row in rows.items() if isinstance(row.source, str)}
        if len(names) == 1:  # For one name, attrgetter does not return a tuple.
            names = {}
        getters = {key: _compile_node(row)[0] for key, row in rows.items() if key not in names}
        self._get_attributes: Callable[[Any], Any] = attrgetter(*names.values()) if names else lambda record: ()
        self._getters, self._context = list(getters.values()), context
        self._fields = [
            (index, key, _field_writer(rows[key].codec, context)) for index, key in enumerate((*names, *getters))
        ]
        self._nested = [(key, _ListingWriter(node, context)) for key, node in tree.items() if not isinstance(node, Row)]
        self._values = [object()] * len(self._fields)
        self._object: dict[str, Any] = dict.fromkeys(tree)

    def write(self, record: Any) -> dict[str, Any]:
        """Convert the next record to a JSON object."""
        values = [*self._get_attributes(record), *[get(record) for get in self._getters]]
        result, context = self._object.copy(), self._context
        for index, key, write in compress(self._fields, map(ne, values, self._values)):
            result[key] = write(values[index], context)
        for key, writer in self._nested:
            result[key] = writer.write(record)
        self._values, self._object = values, result
        return result


def _field_writer(codec: Codec, context: RequestContext) -> Callable[[Any, RequestContext], Any]:
    """Return the converter of a field in a listing. Its lists of records, such as steps, form a listing too."""
    if not (isinstance(codec, ListOf) and isinstance(codec.item, RecordCodec)):
        return codec.write
    write_item = codec.item.listing_writer(context)
    return lambda records, _: list(map(write_item, records or ()))


def _object_schema(tree: _Tree, version: int, schemas: Schemas) -> dict[str, Any]:
    """Return the OpenAPI schema of an object with the nested fields in `tree`, for one API version.

    Schemas that it references are added to `schemas`.
    """
    properties = {
        key: node.codec.schema(version, schemas) if isinstance(node, Row) else _object_schema(node, version, schemas)
        for key, node in tree.items()
    }
    return {"type": "object", "properties": properties}


def _fill_record(record: Any, tree: _Tree, data: Any, context: RequestContext) -> None:
    """Store the values of a REST request's JSON object in `record`, as the fields in `tree` define.

    They are stored in the order of `tree`, because JSON keys are unordered. Nulls are skipped, and unknown keys cause
    warnings.
    """
    if not isinstance(data, dict):
        raise ValueError("expected an object")
    for key in data:
        if key not in tree and len(context.warnings) < _MAX_HINTS:
            context.warn(_format_unknown(key, tree, "is an unknown field and has no effect"), key[:_MAX_NAME_CHARS])
    for key, node in tree.items():
        if data.get(key) is None:
            continue
        try:
            if not isinstance(node, Row):
                _fill_record(record, node, data[key], context)
            elif node.put is not None:
                node.put(record, node.codec.read(data[key], context))
            elif isinstance(node.source, str):
                *parents, name = (node.source or node.key).split(".")
                setattr(attrgetter(*parents)(record) if parents else record, name, node.codec.read(data[key], context))
        except (ValueError, ApiError) as error:
            raise _prefix_error_path(key, error) from None


def _prefix_error_path(segment: str, error: ValueError | ApiError) -> ApiError:
    """Return an ApiError with a key or list index prepended to the error's path."""
    if isinstance(error, ValueError):
        return ApiError(f"{segment}: {error}", Errno.ESLURM_DATA_CONV_FAILED, segment)
    return ApiError(f"{segment}/{error}", error.diagnostic.number, f"{segment}/{error.diagnostic.source}")


def _format_unknown(name: str, known: Iterable[str], message: str) -> str:
    """Format a message about an unknown name, suggesting the closest known one."""
    matches = difflib.get_close_matches(name[:_MAX_NAME_CHARS], known, 1)
    return f"{name[:_MAX_NAME_CHARS]!r} {message}" + (f"; did you mean {matches[0]!r}?" if matches else "")


_MAX_NAME_CHARS, _MAX_HINTS, _MAX_ITEMS = 64, 20, 10_000


class ListOf(NamedTuple):
    """A codec for a list whose items all use the codec `item`."""

    item: Codec

    def write(self, values: Iterable[Any] | None, context: RequestContext) -> list[Any]:
        """Convert each value to JSON. None becomes an empty list."""
        return [self.item.write(value, context) for value in values or ()]

    def read(self, data: Any, context: RequestContext) -> list[Any]:
        """Read a JSON list of bounded length. Raises ApiError with the index of an invalid item."""
        if not isinstance(data, list) or len(data) > _MAX_ITEMS:
            raise ValueError(f"expected a list of at most {_MAX_ITEMS} items")
        values = []
        for index, item in enumerate(data):
            try:
                values.append(self.item.read(item, context))
            except (ValueError, ApiError) as error:
                raise _prefix_error_path(str(index), error) from None
        return values

    def schema(self, version: int, schemas: Schemas) -> dict[str, Any]:
        """Return the OpenAPI schema of an array of the item type."""
        return {"type": "array", "items": self.item.schema(version, schemas)}


class Deferred(NamedTuple):
    """A codec that leaves request data unparsed, so that the handler can parse it after preparatory steps."""

    codec: Codec

    def write(self, value: Any, context: RequestContext) -> Any:
        """Convert a value to JSON with the wrapped codec. Only the parsing of requests is deferred."""
        return self.codec.write(value, context)

    def read(self, data: Any, context: RequestContext) -> Any:
        """Return a REST request's JSON data unparsed, for the handler to parse later."""
        return data

    def schema(self, version: int, schemas: Schemas) -> dict[str, Any]:
        """Return the OpenAPI schema of the wrapped codec."""
        return self.codec.schema(version, schemas)


class _IgnoredField(NamedTuple):
    """A codec for a field that appears in responses but has no effect in requests."""

    codec: Codec
    key: str
    reason: str

    def write(self, value: Any, context: RequestContext) -> Any:
        """Convert the value to JSON as usual, because the field is ignored only in REST requests."""
        return self.codec.write(value, context)

    def read(self, data: Any, context: RequestContext) -> None:
        """Discard a value in a REST request, and warn that it has no effect unless it is empty or unset."""
        if data and (value := self.codec.read(data, context)) and value not in (NO_VAL16, NO_VAL, NO_VAL64):
            context.warn(f"{self.key!r} has no effect: {self.reason}", self.key.replace(".", "/"))

    def schema(self, version: int, schemas: Schemas) -> dict[str, Any]:
        """Return the OpenAPI schema of the wrapped codec."""
        return self.codec.schema(version, schemas)


def no_effect(row: Row, reason: str) -> Row:
    """Return a copy of a JSON field definition whose value is ignored in REST requests.

    A non-empty value causes a warning that gives `reason`.
    """
    return row._replace(codec=_IgnoredField(row.codec, row.key, reason), put=lambda record, value: None)


class Flag(NamedTuple):
    """The JSON name of a flag or state, which applies to a number if `number & mask == value`.

    If the number equals the value of an `exclusive` flag, no other flag is listed.
    """

    name: str
    value: int
    mask: int
    since: int = versions.OLDEST
    until: int = versions.NEWEST
    exclusive: bool = False


def enum_flags(
    enum: type[Enum], names: str, mask: int = 0, since: int = versions.OLDEST, until: int = versions.NEWEST
) -> Iterator[Flag]:
    """Yield a `Flag` for each space-separated `NAME` or `NAME:MEMBER`, taking its value from `enum`.

    With a `mask`, the names are alternative states within it. Otherwise each is an independent flag.
    """
    for entry in names.split():
        name, _, member = entry.partition(":")
        value = enum[member or name].value
        yield Flag(name, value, mask or value, since, until)


class FlagSet:
    """A codec for a number that JSON represents as a list of state and flag names.

    `absent` is the number that corresponds to an empty list.
    """

    def __init__(self, *flags: Flag, absent: int = 0) -> None:
        """Index the JSON names of a number's flags and states by REST API version.

        `absent` is the number that corresponds to an empty list of names.
        """
        self._absent = absent
        self._exclusive = {flag.value: flag.name for flag in flags if flag.exclusive}
        self._flags = {
            version: [flag for flag in flags if flag.since <= version <= flag.until]
            for version in versions.BY_NAME.values()
        }

    def write(self, value: int, context: RequestContext) -> list[str]:
        """Return the names of the state and flags that are set in `value`."""
        number = int(value)
        if number in self._exclusive:
            return [self._exclusive[number]]
        if number and number == self._absent:
            return []
        return [flag.name for flag in self._flags[context.version] if number & flag.mask == flag.value]

    def read(self, data: Any, context: RequestContext) -> int:
        """Combine case-insensitive flag names into a number. Raises ValueError for an unknown name."""
        known, number = {entry.name.upper(): entry for entry in self._flags[context.version]}, 0
        for name in (names := read_csv(data)):
            if (flag := known.get(name.upper())) is None:
                raise ValueError(_format_unknown(name.upper(), known, "is not a valid value for this field"))
            number = number & ~flag.mask | flag.value
        return number if names else self._absent

    def schema(self, version: int, schemas: Schemas) -> dict[str, Any]:
        """Return the OpenAPI schema of an array of the flag names that exist in an API version."""
        return {"type": "array", "items": {"type": "string", "enum": [flag.name for flag in self._flags[version]]}}
