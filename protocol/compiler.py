"""Compilation of a record's WIRE table into straight-line Python codecs.

A codec is built with `exec` on first use and cached per record class and version. Its source is registered in
`linecache`, so tracebacks show the generated lines. Each run of fixed-width fields uses one `struct.Struct`, and all
other fields are inlined to avoid a call per field.

The generated code does no bookkeeping for error messages, so only invalid input pays for them. Each line is labelled
with its field. After a failure, `locate_error` recovers the field and offset from the traceback.

`unpack(_d, _o)` reads from bytes and returns (record, offset). `pack(_r, _b)` appends to a bytearray. It accepts list
elements as bytes already encoded in the same version, so that cached encodings can be reused.
"""

import linecache
from collections.abc import Callable, Mapping
from struct import Struct
from typing import Any, NamedTuple

from protocol import messages, versions, wire
from protocol.codegen import CodecWriter, PackWriter, UnpackWriter
from protocol.layout import SchemaError, iter_field_names, iter_fields, minimum_size, resolve_layout
from protocol.schema import BODIES, Body, Entry, Field, Record, Scalar, WireType, bits, double

__all__ = [
    "Codec",
    "SchemaError",
    "get_codec",
    "locate_error",
    "minimum_size",
    "recover_partial_records",
    "resolve_layout",
]

Unpack = Callable[[bytes, int], tuple[Any, int]]
Pack = Callable[[Any, bytearray], None]


class Codec(NamedTuple):
    """The compiled `unpack` and `pack` functions of one record class in one protocol version."""

    unpack: Unpack
    pack: Pack


_codecs: dict[tuple[type[Record], int], Codec] = {}
_labels_by_filename: dict[str, tuple[str, list[Any]]] = {}


def get_codec(record: type[Record], version: int) -> Codec:
    """Return the Python codec of `record` in `version`, compiling it on first use.

    Raises SchemaError if the layout table is invalid.
    """
    codec = _codecs.get((record, version))
    if codec is None:
        codec = _codecs[record, version] = _compile(record, version)
    return codec


def locate_error(error: BaseException) -> tuple[str, int | None]:
    """Return the (dotted field path, byte offset) at which a generated codec raised `error`.

    Returns ("", None) if the error did not come from generated code.
    """
    path: list[str] = []
    offset: int | None = None
    traceback = error.__traceback__
    while traceback is not None:
        frame = traceback.tb_frame
        source_info = _labels_by_filename.get(frame.f_code.co_filename)
        if source_info is not None:
            offset = frame.f_locals.get("_o", offset)
            label = source_info[1][traceback.tb_lineno - 1]
            if isinstance(label, tuple):
                label, offset = _find_failed_field(label, frame.f_locals, offset)
            if label:
                index = frame.f_locals.get("_i", "")
                path.append(label.replace("[]", f"[{index}]"))
        traceback = traceback.tb_next
    return ".".join(path), offset


def recover_partial_records(error: BaseException) -> list[tuple[type[Record], dict[str, Any]]]:
    """Return (class, fields decoded so far) for each record being decoded when `error` was raised.

    The outermost record comes first. Diagnostic tools use this to show where a message is malformed.
    """
    records: list[tuple[type[Record], dict[str, Any]]] = []
    traceback = (error.__cause__ or error).__traceback__
    while traceback is not None:
        frame = traceback.tb_frame
        source_info = _labels_by_filename.get(frame.f_code.co_filename)
        if source_info is not None and source_info[0] == "unpack":
            values = {name[2:]: value for name, value in frame.f_locals.items() if name.startswith("v_")}
            values.update(_decode_partial_run(source_info[1][traceback.tb_lineno - 1], frame.f_locals))
            records.append((frame.f_globals["_Record"], values))
        traceback = traceback.tb_next
    return records


def _decode_partial_run(label: Any, variables: Mapping[str, Any]) -> dict[str, Any]:
    """Decode the fields that still fit when a message ends within a run of fixed-width fields.

    `label` is the tuple of fields of the generated decoder's failed line, and `variables` holds that decoder's locals.
    """
    values: dict[str, Any] = {}
    offset = variables.get("_o", 0)
    for field in label if isinstance(label, tuple) else ():
        if offset + field.type.width > len(variables["_d"]):
            break
        (values[field.name],) = Struct(">" + field.type.code).unpack_from(variables["_d"], offset)
        offset += field.type.width
        if field.type is double:
            values[field.name] = wire.unscale_double(values[field.name])
    return values


def _find_failed_field(run: tuple[Field, ...], variables: Mapping[str, Any], offset: int | None) -> tuple[str, Any]:
    """Return (name, offset) of the field at fault when coding several adjacent fields at once failed.

    `variables` holds the locals of the generated encoder or decoder.
    """
    if "_d" in variables and offset is not None:
        for field in run:
            assert isinstance(field.type, Scalar)
            if offset + field.type.width > len(variables["_d"]):
                return field.name, offset
            offset += field.type.width
    record = variables.get("_r")
    for field in run:
        if not _is_encodable(_get_by_path(record, field.name), field.type):
            return field.name, offset
    return run[0].name, offset


_MISSING = object()


def _get_by_path(record: Any, path: str) -> Any:
    """Return the attribute at a dotted path, or an unencodable sentinel if it does not exist."""
    for name in path.split("."):
        record = getattr(record, name, _MISSING)
    return record


def _is_encodable(value: Any, wire_type: WireType) -> bool:
    """Return whether `value` can be encoded as the given scalar, bitmap or string type."""
    if not isinstance(wire_type, Scalar):
        return value is None or isinstance(value, wire.Bits if wire_type is bits else str)
    try:
        Struct(">" + wire_type.code).pack(value)
    except Exception:
        return False
    return True


def _compile(record: type[Record], version: int) -> Codec:
    """Generate and execute the source of a record's `unpack` and `pack` functions."""
    entries = resolve_layout(record, version)
    _validate_layout(record, entries)
    functions = []
    for writer_class in (UnpackWriter, PackWriter):
        writer: CodecWriter = writer_class(record, version, get_codec, _in_version=_in_version, _body=_body_codec)
        filename = f"<protocol {record.__name__} {versions.name(version)} {writer.function_name}>"
        writer.emit_function(entries)
        source = "".join(line + "\n" for line in writer.lines)
        linecache.cache[filename] = (len(source), None, source.splitlines(keepends=True), filename)
        _labels_by_filename[filename] = (writer.function_name, writer.line_labels)
        exec(compile(source, filename, "exec"), writer.namespace)  # noqa: S102  # generated from our own tables
        functions.append(writer.namespace[writer.function_name])
    return Codec(*functions)


def _validate_layout(record: type[Record], entries: tuple[Entry, ...]) -> None:
    """Raise SchemaError if the layout lists an unknown field or lists a field twice."""
    record_fields = set(record.__struct_fields__)
    seen: set[str] = set()
    for name in iter_field_names(entries):
        if name not in record_fields:
            raise SchemaError(f"{record.__name__}.WIRE lists {name}, which is not a field of the record")
        if name in seen:
            raise SchemaError(f"{record.__name__}.WIRE has {name} twice in one version")
        seen.add(name)


def _in_version(record: type[Record], version: int) -> Codec:
    """Return a record's codec for a version read from the message. Raises ValueError if it is unknown."""
    if not versions.is_supported(version):
        raise ValueError(f"unknown protocol version {versions.name(version)}")
    return get_codec(record, version)


def _body_codec(msg_type: int, version: int) -> Codec:
    """Return the codec for a message body that is nested inside another message."""
    if msg_type not in BODIES and msg_type not in messages.all_bodies():
        raise ValueError(f"Slurm message {msg_type} has no layout (field list) defined")
    record = BODIES[msg_type]
    if record is None:
        return _EMPTY_CODEC
    if any(isinstance(field.type, Body) for field in iter_fields(record.WIRE)):
        raise ValueError(f"message {msg_type} cannot be inside another message")
    return _in_version(record, version)


_EMPTY_CODEC = Codec(lambda data, offset: (None, offset), lambda record, out: None)
