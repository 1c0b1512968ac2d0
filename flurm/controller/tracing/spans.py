"""The span record, which actors produce, the tracer buffers and the exporter sends."""

import msgspec


class Span(msgspec.Struct, frozen=True):
    """A timed operation, such as a request, a scheduling cycle or a node RPC."""

    name: str
    began_s: float
    duration_us: int
    attributes: dict[str, str | int] = {}
