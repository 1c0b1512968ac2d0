"""Generation of Python source for the `unpack` and `pack` functions of a record.

A writer takes a layout table resolved for one protocol version. It collects the source lines, a label per line that
names the field being handled (for error messages), and the globals that the lines use. `protocol.compiler` supplies the
helpers that depend on other codecs.

In the generated code, `_d` is the input data, `_o` the offset, `_b` the output bytearray, `_r` the record, `_n` a
count, `_v` a value, `_l` a list, `_i` an index and `v_name` the value of the field `name`. The `pack` function appends
adjacent chunks with a single join, but each chunk still has its own source line.
"""

import ast
import struct
import textwrap
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from struct import Struct
from typing import Any

import msgspec

from protocol import encode_cache, wire
from protocol.layout import SchemaError, iter_field_names, iter_fields, minimum_size, resolve_layout
from protocol.schema import (
    EXPRESSION_NAMES,
    Array,
    Body,
    Chain,
    Entry,
    Field,
    If,
    ListOf,
    Nested,
    Record,
    Repeat,
    Scalar,
    Simple,
    Switch,
    Tail,
    Vector,
    Versioned,
    WireType,
    bits,
    double,
    longdouble,
    string,
)


class CodecWriter:
    """Base class for generators of the source of a record's `pack` or `unpack` function."""

    function_name = ""

    def __init__(self, record: type[Record], version: int, get_codec: Callable[..., Any], **helpers: Any) -> None:
        """Start generating Python source that encodes or decodes `record` in one Slurm protocol version.

        `get_codec(record, version)` supplies the compiled codecs of nested records. `helpers` are extra globals for the
        generated code.
        """
        self.record, self.version, self.get_codec = record, version, get_codec
        self.lines: list[str] = []
        self.line_labels: list[Any] = []
        self.depth = 0
        self.known_fields: set[str] = set()
        self.defaults = dict(zip(record.__struct_fields__, record.__struct_defaults__, strict=True))
        self.namespace: dict[str, Any] = {
            "_Record": record,
            "_u16": Struct(">H").unpack_from,
            "_u32": Struct(">I").unpack_from,
            "_p16": Struct(">H").pack,
            "_p32": Struct(">I").pack,
            "_pack": struct.pack,
            "_unpack": struct.unpack_from,
            "_len": len,
            "_range": range,
            "_list": list,
            "_bytes": bytes,
            "_read_bits": wire.read_bits,
            "_bits_form": wire.encode_bits,
            "_text": encode_cache.STRING_CACHE,
            "_text_form": encode_cache.encode_string,
            "_values": msgspec.structs.astuple,
            "_join": b"".join,
            "_read_address": wire.read_address,
            "_write_address": wire.write_address,
            "_read_real": wire.unscale_double,
            "_count": _count,
            "_flags": wire.to_bit_string,
            "_wrong_count": _wrong_count,
            **helpers,
        }

    def emit(self, line: str, label: Any = "") -> None:
        """Append a source line, labelled with the field or fields that it handles."""
        self.lines.append("    " * self.depth + line)
        self.line_labels.append(label)

    def flush(self) -> None:
        """Emit any code that was buffered to be merged with the code after it."""

    @contextmanager
    def indented(self) -> Iterator[None]:
        """Indent the lines emitted inside the `with` block by one level."""
        self.flush()
        self.depth += 1
        yield
        self.flush()
        self.depth -= 1

    def add_constant(self, prefix: str, value: Any) -> str:
        """Add `value` to the generated code's globals and return its name there."""
        name = f"_{prefix}{len(self.namespace)}"
        self.namespace[name] = value
        return name

    def emit_function(self, entries: tuple[Entry, ...]) -> None:
        """Emit the whole encoder or decoder function for a record's wire fields in one protocol version."""
        raise NotImplementedError

    def emit_block(self, entries: tuple[Entry, ...]) -> None:
        """Emit the code for layout entries in order, grouping adjacent scalar fields."""
        run: list[Field] = []
        for entry in entries:
            if isinstance(entry, Field) and isinstance(entry.type, Scalar):
                run.append(entry)
                continue
            self._flush_scalars(run)
            match entry:
                case Field(name, wire_type):
                    self.emit_field(name, wire_type)
                case If(condition, then, otherwise):
                    self.emit_if(condition, then, otherwise)
                case Switch(field, cases):
                    self.emit_switch(field, cases)
            self.known_fields.update(iter_field_names((entry,)))
        self._flush_scalars(run)

    def _flush_scalars(self, run: list[Field]) -> None:
        """Emit the code for the collected run of scalar fields, and clear the list."""
        if run:
            self.emit_scalars(tuple(run))
            self.known_fields.update(field.name for field in run)
            run.clear()

    def emit_if(self, condition: str, then: tuple[Entry, ...], otherwise: tuple[Entry, ...]) -> None:
        """Emit an if/else statement for the conditional fields of an `If` entry."""
        known_before = set(self.known_fields)
        self.emit(f"if {self.translate_expression(condition)}:", condition)
        self._emit_branch(then, otherwise)
        if otherwise or self.function_name == "unpack":
            self.known_fields = set(known_before)
            self.emit("else:")
            self._emit_branch(otherwise, then)

    def emit_switch(self, field: str, cases: tuple[tuple[tuple[int, ...], tuple[Entry, ...]], ...]) -> None:
        """Emit an if/elif chain for the cases of a `Switch` entry."""
        all_entries = tuple(entry for _, case_entries in cases for entry in case_entries)
        known_before = set(self.known_fields)
        keyword = "if"
        for values, case_entries in cases:
            self.known_fields = set(known_before)
            self.emit(f"{keyword} {self.translate_expression(field)} in {values!r}:", field)
            self._emit_branch(case_entries, all_entries)
            keyword = "elif"
        if self.function_name == "unpack":
            self.known_fields = set(known_before)
            self.emit("else:")
            self._emit_branch((), all_entries)

    def _emit_branch(self, entries: tuple[Entry, ...], other_entries: tuple[Entry, ...]) -> None:
        """Emit the body of one branch. Fields that occur only in `other_entries` get their defaults."""
        with self.indented():
            start = len(self.lines)
            self.emit_defaults(set(iter_field_names(other_entries)) - set(iter_field_names(entries)))
            self.emit_block(entries)
            self.flush()
            if len(self.lines) == start:
                self.emit("pass")

    def translate_expression(self, text: str) -> str:
        """Rewrite a layout expression so that its field names refer to the generated code's variables."""
        tree = ast.parse(text, mode="eval")
        for node in ast.walk(tree):
            if not isinstance(node, ast.Name):
                continue
            if node.id in EXPRESSION_NAMES:
                self.namespace[f"_x_{node.id}"] = EXPRESSION_NAMES[node.id]
                node.id = f"_x_{node.id}"
            elif node.id in self.known_fields:
                node.id = self.field_variable(node.id)
            else:
                raise SchemaError(f"{self.record.__name__}: {text!r} needs {node.id}, which no earlier field holds")
        return ast.unparse(tree)

    def field_variable(self, name: str) -> str:
        """Return the source expression that holds the value of field `name`."""
        raise NotImplementedError

    def emit_defaults(self, skipped: set[str]) -> None:
        """Emit default values for the fields of a branch that is not taken, if the function needs them."""

    def emit_scalars(self, run: tuple[Field, ...]) -> None:
        """Emit the code for a run of adjacent scalar fields."""
        raise NotImplementedError

    def emit_field(self, name: str, wire_type: WireType) -> None:
        """Emit the code for one non-scalar field."""
        raise NotImplementedError


class UnpackWriter(CodecWriter):
    """Generator of the source of `unpack`, which decodes a record from bytes."""

    function_name = "unpack"

    def emit_function(self, entries: tuple[Entry, ...]) -> None:
        """Emit `unpack(_d, _o)`, which decodes `entries` at an offset and returns (record, end offset)."""
        self.emit("def unpack(_d, _o):")
        self.depth = 1
        self.emit_block(entries)
        self.emit(f"return _Record({', '.join(self._constructor_args(set(iter_field_names(entries))))}), _o")

    def _constructor_args(self, present: set[str]) -> list[str]:
        """Return the source of the record's constructor arguments, up to the last field in `present`.

        The arguments are positional, which is five times faster than passing many keywords.
        """
        fields = self.record.__struct_fields__
        needed = max((position for position, name in enumerate(fields, 1) if name in present), default=0)
        return [f"v_{name}" if name in present else self._default_expression(name) for name in fields[:needed]]

    def _default_expression(self, name: str) -> str:
        """Return a source expression for the default value of field `name`."""
        default = self.defaults[name]
        factory = getattr(default, "factory", None)
        return self.add_constant("c", default) if factory is None else f"{self.add_constant('f', factory)}()"

    def field_variable(self, name: str) -> str:
        """Return the name of the generated decoder's local variable that holds field `name`."""
        return f"v_{name}"

    def emit_defaults(self, skipped: set[str]) -> None:
        """Emit code that assigns defaults to the fields that a conditional branch does not decode."""
        for name in sorted(skipped & self.defaults.keys()):
            self.emit(f"v_{name} = {self._default_expression(name)}")

    def emit_scalars(self, run: tuple[Field, ...]) -> None:
        """Emit code that decodes adjacent fixed-width fields with a single `Struct.unpack_from` call."""
        layout = Struct(">" + "".join(field.type.code for field in run))
        targets = "".join(f"v_{field.name}, " for field in run)
        self.emit(f"{targets}= {self.add_constant('s', layout.unpack_from)}(_d, _o)", run)
        self.emit(f"_o += {layout.size}")
        for field in run:
            if field.type is double:
                self.emit(f"v_{field.name} = _read_real(v_{field.name})", field.name)

    def emit_field(self, name: str, wire_type: WireType) -> None:
        """Emit code that decodes one non-scalar field into its local variable."""
        self.emit_value(f"v_{name}", wire_type, name)

    def emit_value(self, target: str, wire_type: WireType, label: str) -> None:
        """Emit code that decodes one value of `wire_type` into the variable `target`."""
        match wire_type:
            case Scalar():
                layout = Struct(">" + wire_type.code)
                self.emit(f"({target},) = {self.add_constant('s', layout.unpack_from)}(_d, _o)", label)
                self.emit(f"_o += {layout.size}")
                if wire_type is double:
                    self.emit(f"{target} = _read_real({target})", label)
            case Simple(name=kind):
                # Each `Simple` wire type is handled by the method named after it.
                getattr(self, f"_{kind}")(target, label)
            case Vector(of=element_type):
                self._emit_vector(target, element_type, label)
            case Nested(record=record):
                unpack = self.add_constant("n", self.get_codec(record, self.version).unpack)
                self.emit(f"{target}, _o = {unpack}(_d, _o)", label)
            case Versioned(record=record, version_field=field):
                name = self.add_constant("r", record)
                self.emit(f"{target}, _o = _in_version({name}, v_{field}).unpack(_d, _o)", label)
            case ListOf(of=element_type):
                self._emit_list(target, element_type, label)
            case Array(of=element_type, count=count):
                self.emit(f"(_n,) = _u{count.width * 8}(_d, _o)", label)
                self.emit(f"_o += {count.width}")
                self._emit_elements(target, element_type, label)
            case Repeat(of=element_type, count=count_text, absent=absent):
                self.emit(f"_n = {self.translate_expression(count_text)}", label)
                self._emit_elements(target, element_type, label, absent)
            case Chain():
                self._emit_chain(target, wire_type, label)
            case Body(type_field=type_field, version_field=version_field):
                version = f"v_{version_field}" if version_field else str(self.version)
                self.emit(f"{target}, _o = _body(v_{type_field}, {version}).unpack(_d, _o)", label)
            case Tail(of=element_type):
                self.emit("if _o == _len(_d):")
                self.emit(f"    {target} = None")
                self.emit("else:")
                with self.indented():
                    self.emit_value(target, element_type, label)
            case _:
                raise SchemaError(
                    f"{self.record.__name__}.{label}: cannot generate an encoder or decoder for the field type "
                    f"{wire_type!r}"
                )

    def _string(self, target: str, label: str) -> None:
        """Emit code that decodes a length-prefixed, NUL-terminated string. Length 0 means None."""
        self.emit("(_n,) = _u32(_d, _o)", label)
        self.emit("_o += 4")
        self.emit("if _n:")
        self.emit("    _e = _o + _n")
        self.emit("    if _d[_e - 1]:", label)
        self.emit("        raise ValueError('the string is not NUL-terminated')", label)
        self.emit(f"    {target} = _d[_o:_e - 1].decode('utf-8', 'surrogateescape')", label)
        self.emit("    _o = _e")
        self.emit("else:")
        self.emit(f"    {target} = None")

    _longdouble = _string

    def _mem(self, target: str, label: str) -> None:
        """Emit code that decodes a length-prefixed byte string."""
        self.emit("(_n,) = _u32(_d, _o)", label)
        self.emit("_o += 4")
        self.emit("if _n > _len(_d) - _o:")
        self.emit("    raise ValueError(f'declared length is {_n} bytes, but only {_len(_d) - _o} remain')", label)
        self.emit(f"{target} = _d[_o:_o + _n]")
        self.emit("_o += _n")

    def _token(self, target: str, label: str) -> None:
        """Emit code that decodes an auth/slurm token if one comes next, and assigns None otherwise."""
        self.emit(f"{target} = None")
        start = f"_d[_o + 4:_o + {4 + len(wire.TOKEN_START)}] == {wire.TOKEN_START!r}"
        self.emit(rf"if {start} and _d[_o:_o + 4] != b'\0\0\0\0':", label)
        self.depth += 1
        self._string(target, label)
        self.depth -= 1

    def _bits(self, target: str, label: str) -> None:
        """Emit code that decodes a bitmap."""
        self.emit(f"{target}, _o = _read_bits(_d, _o)", label)

    def _addr(self, target: str, label: str) -> None:
        """Emit code that decodes a socket address."""
        self.emit(f"{target}, _o = _read_address(_d, _o)", label)

    def _rest(self, target: str, label: str) -> None:
        """Emit code that assigns all remaining bytes to `target`."""
        self.emit(f"{target} = _d[_o:]", label)
        self.emit("_o = _len(_d)")

    def _emit_vector(self, target: str, element_type: Scalar | Simple, label: str) -> None:
        """Emit code that decodes a 32-bit count followed by that many plain values."""
        self.emit("(_n,) = _u32(_d, _o)", label)
        self.emit("_o += 4")
        if not isinstance(element_type, Scalar):
            self._emit_elements(target, element_type, label)
            return
        self.emit(f"_count(_n, {element_type.width}, _d, _o)", label)
        self.emit(f"{target} = _list(_unpack(f'>{{_n}}{element_type.code}', _d, _o)) if _n else []", label)
        self.emit(f"_o += _n * {element_type.width}")
        if element_type is double:
            self.emit(f"{target} = [_read_real(_v) for _v in {target}]", label)

    def _emit_list(self, target: str, element_type: WireType, label: str) -> None:
        """Emit code that decodes a count-prefixed list. A count of NO_VAL means None."""
        self.emit("(_n,) = _u32(_d, _o)", label)
        self.emit("_o += 4")
        self.emit("if _n == 0xfffffffe:")
        self.emit(f"    {target} = None")
        self.emit("else:")
        with self.indented():
            self._emit_elements(target, element_type, label)

    def _emit_elements(self, target: str, element_type: WireType, label: str, absent: str | None = None) -> None:
        """Emit a loop that decodes elements into the list `target`. The variable `_n` holds their count.

        `absent` is an expression for a bitmap of the elements that are omitted. They are decoded as None.
        """
        if target == "_v":
            raise SchemaError(f"{self.record.__name__}.{label}: nested lists are not supported; use a record")
        present = "_n"
        if absent:
            self.emit(f"_f = _flags({self.translate_expression(absent)})", label)
            present = "_n - _f.count('1', 0, _n)"
        self.emit(f"_count({present}, {max(minimum_size(element_type, self.version), 1)}, _d, _o)", label)
        self.emit(f"{target} = []")
        self.emit("for _i in _range(_n):")
        with self.indented():
            if absent:
                self.emit("if _f[_i:_i + 1] == '1':")
                self.emit(f"    {target}.append(None)")
                self.emit("    continue")
            self.emit_value("_v", element_type, f"{label}[]")
            self.emit(f"{target}.append(_v)", f"{label}[]")

    def _emit_chain(self, target: str, chain: Chain, label: str) -> None:
        """Emit a loop that decodes records for as long as a flag announces another one."""
        unpack = self.add_constant("n", self.get_codec(chain.record, self.version).unpack)
        self.emit(f"{target} = []")
        self.emit(f"_n = v_{chain.flag}")
        self.emit(f"while _n == {chain.value}:")
        self.emit(f"    _v, _o = {unpack}(_d, _o)", label)
        self.emit(f"    {target}.append(_v)")
        self.emit(f"    _n = _v.{chain.next_flag}")


class PackWriter(CodecWriter):
    """Generator of the source of `pack`, which appends an encoded record to a bytearray."""

    function_name = "pack"

    def __init__(self, *arguments: Any, **helpers: Any) -> None:
        """Start generating a record's encoder, with empty buffers for merging adjacent writes.

        The arguments are those of `CodecWriter`: the record class, the protocol version, the lookup of nested codecs
        and extra globals.
        """
        super().__init__(*arguments, **helpers)
        self._chunks: list[tuple[str, Any]] = []
        self._cacheable_fields: list[Field] = []
        self._is_destructured = False

    def emit_function(self, entries: tuple[Entry, ...]) -> None:
        """Emit `pack(_r, _b)`, which appends the fields in `entries` of a record to a bytearray."""
        self.emit("def pack(_r, _b):")
        with self.indented():
            self._emit_destructuring(set(iter_field_names(entries)))
            self.emit_block(entries)
            self.emit("return None")

    def _emit_destructuring(self, used: set[str]) -> None:
        """For a large record, emit code that loads all fields into locals in one statement.

        This is faster than loading the attributes one by one.
        """
        all_fields = self.record.__struct_fields__
        self._is_destructured = len(used) >= _MIN_FIELDS_TO_DESTRUCTURE and 2 * len(used) >= len(all_fields)
        if self._is_destructured:
            self.emit("(")
            for line in textwrap.wrap(
                ", ".join(f"v_{name}" if name in used else "_" for name in all_fields), _LINE_WIDTH
            ):
                self.emit(f"    {line}")
            self.emit(") = _values(_r)")

    def field_variable(self, name: str) -> str:
        """Return the generated encoder's expression for field `name`: a local or a record attribute."""
        return f"v_{name}" if self._is_destructured else f"_r.{name}"

    def emit(self, line: str, label: Any = "") -> None:
        """Append a source line to the encoder, after any buffered writes. `label` names its field."""
        self.flush()
        super().emit(line, label)

    def add_chunk(self, expression: str, label: Any) -> None:
        """Buffer a bytes expression, to be appended to the output together with adjacent ones."""
        self._flush_cacheable_fields()
        self._chunks.append((expression, label))

    def flush(self) -> None:
        """Emit one statement that appends all buffered bytes expressions to the encoder's output."""
        self._flush_cacheable_fields()
        if len(self._chunks) == 1:
            expression, label = self._chunks[0]
            super().emit(f"_b += {expression}", label)
        elif self._chunks:
            super().emit("_b += _join((")
            for expression, label in self._chunks:
                super().emit(f"    {expression},", label)
            super().emit("))")
        self._chunks.clear()

    def _flush_cacheable_fields(self) -> None:
        """Generate one lookup of cached wire bytes for the adjacent fields that were buffered for it.

        A run of scalars only is packed directly, and a single string uses the shared string cache.
        """
        run = tuple(self._cacheable_fields)
        self._cacheable_fields.clear()
        values = ", ".join(self.field_variable(field.name) for field in run)
        if run and all(isinstance(field.type, Scalar) for field in run):
            self._emit_struct(run)
        elif len(run) == 1:
            self.emit_value(values, run[0].type, run[0].name)
        elif run:
            self.add_chunk(
                f"{self.add_constant('k', encode_cache.FieldRunCache(field.type for field in run))}[{values}]", run
            )

    def emit_scalars(self, run: tuple[Field, ...]) -> None:
        """Generate the encoding of adjacent fixed-width fields.

        A short run with few distinct values is buffered, so that its bytes can be cached with those of adjacent
        strings.
        """
        if len(run) <= _MAX_CACHED_SCALARS and all(map(_is_cacheable, run)):
            self._cacheable_fields += run
        else:
            self._emit_struct(run)

    def _emit_struct(self, run: tuple[Field, ...], parent: str = "") -> None:
        """Emit one `Struct.pack` call for a run of scalars, taken from the nested record `parent` if given."""
        self._flush_cacheable_fields()
        layout = Struct(">" + "".join(field.type.code for field in run))
        sources = [
            f"{self.field_variable(parent)}.{field.name}" if parent else self.field_variable(field.name)
            for field in run
        ]
        values = ", ".join(
            f"{source} * 1e6" if field.type is double else source for source, field in zip(sources, run, strict=True)
        )
        label = tuple(Field(f"{parent}.{field.name}", field.type) for field in run) if parent else run
        self.add_chunk(f"{self.add_constant('s', layout.pack)}({values})", label)

    def emit_field(self, name: str, wire_type: WireType) -> None:
        """Generate the encoding of one non-scalar field, using cached wire bytes where possible."""
        field = Field(name, wire_type)
        if _is_cacheable(field):
            self._cacheable_fields.append(field)
        elif wire_type is string and name in encode_cache.UNCACHED_FIELDS:
            self.add_chunk(f"_text_form({self.field_variable(name)})", name)
        elif isinstance(wire_type, Nested):
            self._emit_nested(name, wire_type.record)
        else:
            self.emit_value(self.field_variable(name), wire_type, name)

    def _emit_nested(self, name: str, record: type[Record]) -> None:
        """Emit code that encodes the nested record in field `name`.

        A record of scalars only is inlined. A small record with few distinct values is looked up in a cache.
        """
        entries = resolve_layout(record, self.version)
        if entries and all(isinstance(entry, Field) and isinstance(entry.type, Scalar) for entry in entries):
            self._emit_struct(entries, parent=name)  # type: ignore[arg-type]
            return
        if not all(isinstance(field.type, Scalar) and _is_cacheable(field) for field in iter_fields(record.WIRE)):
            self.emit_value(self.field_variable(name), Nested(record), name)
            return
        cache = encode_cache.NestedRecordCache(record, self.get_codec(record, self.version).pack)
        self.add_chunk(f"{self.add_constant('k', cache)}[_values({self.field_variable(name)})]", name)

    def emit_value(self, source: str, wire_type: WireType, label: str) -> None:
        """Emit code that encodes the expression `source` as one value of `wire_type`."""
        match wire_type:
            case Scalar():
                pack = self.add_constant("s", Struct(">" + wire_type.code).pack)
                self.add_chunk(f"{pack}({f'{source} * 1e6' if wire_type is double else source})", label)
            case Simple(name=kind):
                # Each `Simple` wire type is handled by the method named after it.
                getattr(self, f"_{kind}")(source, label)
            case Vector(of=element_type):
                self._emit_vector(source, element_type, label)
            case Nested(record=record):
                self.emit(f"{self.add_constant('n', self.get_codec(record, self.version).pack)}({source}, _b)", label)
            case Versioned(record=record, version_field=field):
                name = self.add_constant("r", record)
                self.emit(f"_in_version({name}, {self.field_variable(field)}).pack({source}, _b)", label)
            case ListOf(of=element_type):
                self._emit_list(source, element_type, label)
            case Array(of=element_type, count=count):
                self.emit(f"_l = {source} or ()")
                self.add_chunk(f"_p{count.width * 8}(_len(_l))", label)
                self._emit_elements(element_type, label)
            case Repeat(of=element_type, count=count_text, absent=absent):
                self.emit(f"_l = {source}")
                self.emit(f"if _len(_l) != {self.translate_expression(count_text)}:", label)
                self.emit(f"    _wrong_count(_len(_l), {self.translate_expression(count_text)}, {count_text!r})", label)
                self._emit_elements(element_type, label, absent)
            case Chain():
                self._emit_chain(source, wire_type, label)
            case Body(type_field=type_field, version_field=version_field):
                version = self.field_variable(version_field) if version_field else str(self.version)
                self.emit(f"_body({self.field_variable(type_field)}, {version}).pack({source}, _b)", label)
            case Tail(of=element_type):
                self.emit(f"if {source} is not None:")
                with self.indented():
                    self.emit_value(source, element_type, label)
            case _:
                raise SchemaError(
                    f"{self.record.__name__}.{label}: cannot generate an encoder or decoder for the field type "
                    f"{wire_type!r}"
                )

    def _string(self, source: str, label: str) -> None:
        """Emit code that encodes a string through the shared string cache."""
        self.add_chunk(f"_text[{source}]", label)

    _longdouble = _string

    def _mem(self, source: str, label: str) -> None:
        """Emit code that encodes a length-prefixed byte string."""
        self.emit(f"_v = {source} or b''", label)
        self.add_chunk("_p32(_len(_v))", label)
        self.add_chunk("_v", label)

    def _token(self, source: str, label: str) -> None:
        """Emit code that encodes an auth/slurm token, or nothing if it is None."""
        self.emit(f"if {source} is not None:")
        with self.indented():
            self.add_chunk(f"_text_form({source})", label)

    def _bits(self, source: str, label: str) -> None:
        """Emit code that encodes a bitmap, or NO_VAL if it is None."""
        self.add_chunk(rf"b'\xff\xff\xff\xfe' if {source} is None else _bits_form({source})", label)

    def _addr(self, source: str, label: str) -> None:
        """Emit code that encodes a socket address."""
        self.emit(f"_write_address(_b, {source})", label)

    def _rest(self, source: str, label: str) -> None:
        """Emit code that appends raw bytes without a length prefix."""
        self.add_chunk(source, label)

    def _emit_vector(self, source: str, element_type: Scalar | Simple, label: str) -> None:
        """Emit code that encodes a 32-bit count followed by that many plain values."""
        if isinstance(element_type, Scalar):
            values = f"*[_v * 1e6 for _v in {source}]" if element_type is double else f"*{source}"
            pack = f"_pack(f'>I{{_len({source})}}{element_type.code}', _len({source}), {values})"
            self.add_chunk(rf"{pack} if {source} else b'\0\0\0\0'", label)
            return
        self.emit(f"_l = {source} or ()")
        self.add_chunk("_p32(_len(_l))", label)
        self._emit_elements(element_type, label)

    def _emit_list(self, source: str, element_type: WireType, label: str) -> None:
        """Emit code that encodes a count-prefixed list, or NO_VAL if it is None."""
        self.emit(f"_l = {source}")
        self.emit("if _l is None:")
        self.emit(r"    _b += b'\xff\xff\xff\xfe'")
        self.emit("else:")
        with self.indented():
            self.add_chunk("_p32(_len(_l))", label)
            self._emit_elements(element_type, label)

    def _emit_elements(self, element_type: WireType, label: str, absent: str | None = None) -> None:
        """Emit a loop that encodes the list in the variable `_l`, whose records may be pre-encoded bytes.

        `absent` is an expression for a bitmap of the elements to omit.
        """
        if absent:
            self.emit(f"_f = _flags({self.translate_expression(absent)})", label)
            self.emit("for _i, _v in enumerate(_l):")
            self.emit("    if _f[_i:_i + 1] == '1':")
            self.emit("        continue")
        else:
            self.emit("for _v in _l:")
        label = f"{label}[]"
        with self.indented():
            if not isinstance(element_type, Nested):
                self.emit_value("_v", element_type, label)
                return
            self.emit("if _v.__class__ is _bytes:")
            self.emit("    _b += _v")
            self.emit("else:")
            with self.indented():
                self.emit_value("_v", element_type, label)

    def _emit_chain(self, source: str, chain: Chain, label: str) -> None:
        """Emit code that encodes a sequence of records in which a flag announces each next record.

        The code first checks that the leading flag is set exactly if there are records.
        """
        pack = self.add_constant("n", self.get_codec(chain.record, self.version).pack)
        self.emit(f"if bool({source}) != ({self.field_variable(chain.flag)} == {chain.value}):", label)
        self.emit(f"    _wrong_count(_len({source}), {self.field_variable(chain.flag)}, {chain.flag!r})", label)
        self.emit(f"for _v in {source}:")
        self.emit(f"    {pack}(_v, _b)", label)


_MIN_FIELDS_TO_DESTRUCTURE = 8
"""Minimum number of fields for which `pack` loads all of them into locals at once."""

_LINE_WIDTH = 100
"""Maximum width of a generated line of variable names."""

_MAX_CACHED_SCALARS = 4
"""Longest run of scalars that is cached with adjacent strings. Longer runs are faster to pack."""


def _is_cacheable(field: Field) -> bool:
    """Return whether a field's wire bytes may be cached by value together with adjacent fields."""
    is_simple = isinstance(field.type, Scalar) or field.type in (string, longdouble, bits)
    return (
        is_simple
        and field.type is not double
        and field.name not in encode_cache.UNCACHED_FIELDS | encode_cache.PER_USER_FIELDS
    )


def _count(count: int, min_element_size: int, data: bytes, offset: int) -> None:
    """Raise ValueError if `count` elements cannot fit in the remaining data."""
    if count * min_element_size > len(data) - offset:
        raise ValueError(f"declared count is {count} elements, but only {len(data) - offset} bytes remain")


def _wrong_count(actual: int, expected: int, name: str) -> None:
    """Raise ValueError for a list whose length differs from its count field `name`."""
    raise ValueError(f"the list has {actual} elements, but {name} is {expected}")
