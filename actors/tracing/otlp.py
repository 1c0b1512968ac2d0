"""OTLP over HTTP: spans as OpenTelemetry's protocol buffers, posted to a collector. Needs `flurm[otel]`."""

from __future__ import annotations

import contextlib
import http.client
import os
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from urllib.parse import unquote, urlsplit

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.common.v1.common_pb2 import AnyValue, InstrumentationScope, KeyValue
from opentelemetry.proto.resource.v1.resource_pb2 import Resource
from opentelemetry.proto.trace.v1.trace_pb2 import ResourceSpans, ScopeSpans, Span, Status

from actors.tracing.export import Unwanted
from actors.tracing.lives import Traced
from flurm import __version__
from flurm.config import Config

__all__ = ["Collector"]

PATH = "/v1/traces"
PATIENCE_S = 10.0
HEADERS = "OTEL_EXPORTER_OTLP_HEADERS"
"""The variable for what a collector wants to be told, such as a password: users may read flurm.toml."""


class Collector:
    """The one at `otlp_endpoint`."""

    def __init__(self, config: Config) -> None:
        self._url = urlsplit(config.otlp_endpoint or "")
        self._path = self._url.path.rstrip("/").removesuffix(PATH) + PATH
        pairs = (each.partition("=") for each in os.environ.get(HEADERS, "").split(",") if each.strip())
        self._headers = {name.strip(): unquote(value).strip() for name, _, value in pairs}
        self._headers["Content-Type"] = "application/x-protobuf"
        service = {"name": "flurm", "namespace": config.cluster_name, "instance.id": config.member_name}
        service["version"] = __version__
        self._resource = Resource(attributes=_attributes("service.", service))

    def send(self, spans: Sequence[Traced]) -> None:
        """Raises OSError where another try may do, Unwanted where none will."""
        scope = ScopeSpans(scope=InstrumentationScope(name="flurm", version=__version__), spans=map(_span, spans))
        request = ExportTraceServiceRequest(
            resource_spans=[ResourceSpans(resource=self._resource, scope_spans=[scope])]
        )
        try:
            status = self._post(request.SerializeToString())
        except (OSError, http.client.HTTPException) as error:
            raise OSError(
                f"{self._url.netloc}: {error}; check that a collector accepts OTLP over HTTP at this address"
            ) from error
        except ValueError:  # its words would show the password
            raise Unwanted(f"{HEADERS}: expected NAME=VALUE,NAME=VALUE") from None
        if status >= HTTPStatus.MULTIPLE_CHOICES:
            is_for_now = status == HTTPStatus.TOO_MANY_REQUESTS or status > HTTPStatus.NOT_IMPLEMENTED
            raise (OSError if is_for_now else Unwanted)(
                f"trace collector {self._url.netloc} returned HTTP {status} for {self._path}"
            )

    def _post(self, body: bytes) -> int:
        kind = http.client.HTTPSConnection if self._url.scheme == "https" else http.client.HTTPConnection
        with contextlib.closing(kind(self._url.netloc, timeout=PATIENCE_S)) as connection:
            connection.request("POST", self._path, body, self._headers)
            return connection.getresponse().status


def _span(traced: Traced) -> Span:
    """The id of a trace's root is the beginning of the trace's own."""
    span, trace = traced.span, traced.trace or os.urandom(16)
    is_root, began_ns = traced.is_root or traced.trace is None, int(span.began_s * 1e9)
    failure = traced.failure or (f"error {span.attributes['error']}" if span.attributes.get("error") else "")
    return Span(
        trace_id=trace,
        span_id=trace[:8] if is_root else os.urandom(8),
        parent_span_id=b"" if is_root else trace[:8],
        name=span.name,
        kind=Span.SPAN_KIND_SERVER if "peer" in span.attributes else Span.SPAN_KIND_INTERNAL,
        start_time_unix_nano=began_ns,
        end_time_unix_nano=began_ns + span.duration_us * 1000,
        attributes=_attributes("flurm.", span.attributes),
        status=Status(code=Status.STATUS_CODE_ERROR, message=failure) if failure else None,
    )


def _attributes(prefix: str, said: Mapping[str, str | int]) -> list[KeyValue]:
    return [KeyValue(key=prefix + name, value=_value(each)) for name, each in said.items()]


def _value(value: str | int) -> AnyValue:
    if isinstance(value, str):
        return AnyValue(string_value=value.encode(errors="replace").decode())
    return AnyValue(int_value=value)
