"""Sends spans to an OpenTelemetry collector as OTLP protobufs over HTTP. Requires `flurm[otel]`."""

import os
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from urllib.parse import unquote, urlsplit

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.common.v1.common_pb2 import AnyValue, InstrumentationScope, KeyValue
from opentelemetry.proto.resource.v1.resource_pb2 import Resource
from opentelemetry.proto.trace.v1.trace_pb2 import ResourceSpans, ScopeSpans, Span, Status

from flurm import __version__
from flurm.config import Config
from flurm.controller.tracing.job_spans import TracedSpan
from flurm.net.http_post import HttpPoster

PATH = "/v1/traces"
TIMEOUT_S = 10.0
HEADERS_VARIABLE = "OTEL_EXPORTER_OTLP_HEADERS"
"""Headers come from the environment because they may hold passwords, and users can read flurm.toml."""


class OtlpClient:
    """An HTTP client that sends trace spans to the OpenTelemetry collector at `otlp_endpoint`."""

    def __init__(self, config: Config) -> None:
        """Prepare the collector's URL and this controller's service attributes, without connecting.

        Additional HTTP headers are read from OTEL_EXPORTER_OTLP_HEADERS.
        """
        self._url, self._poster = urlsplit(config.otlp_endpoint or ""), HttpPoster()
        self._path = self._url.path.rstrip("/").removesuffix(PATH) + PATH
        pairs = (header.partition("=") for header in os.environ.get(HEADERS_VARIABLE, "").split(",") if header.strip())
        self._headers = {name.strip(): unquote(value).strip() for name, _, value in pairs}
        self._headers["Content-Type"] = "application/x-protobuf"
        service = {"name": "flurm", "namespace": config.cluster_name, "instance.id": config.member_name}
        service["version"] = __version__
        self._resource = Resource(attributes=_to_otlp_attributes("service.", service))

    def send(self, spans: Sequence[TracedSpan]) -> None:
        """Post spans to the collector. Raises OSError if a retry may succeed, otherwise ValueError."""
        scope = ScopeSpans(
            scope=InstrumentationScope(name="flurm", version=__version__), spans=map(_to_otlp_span, spans)
        )
        request = ExportTraceServiceRequest(
            resource_spans=[ResourceSpans(resource=self._resource, scope_spans=[scope])]
        )
        url = f"{self._url.scheme}://{self._url.netloc}{self._path}"
        try:
            status = self._poster.post(url, request.SerializeToString(), self._headers, TIMEOUT_S)
        except OSError as error:
            raise OSError(
                f"{self._url.netloc}: {error}; check that a collector accepts OTLP over HTTP at this address"
            ) from error
        except ValueError:  # The original message could reveal a password.
            raise ValueError(f"{HEADERS_VARIABLE}: expected NAME=VALUE,NAME=VALUE") from None
        if status >= HTTPStatus.MULTIPLE_CHOICES:
            is_transient = status == HTTPStatus.TOO_MANY_REQUESTS or status > HTTPStatus.NOT_IMPLEMENTED
            raise (OSError if is_transient else ValueError)(
                f"trace collector {self._url.netloc} returned HTTP {status} for {self._path}"
            )


def _to_otlp_span(traced: TracedSpan) -> Span:
    """Convert a span to its OTLP message. A root span's ID is the first half of its trace ID."""
    span, trace_id = traced.span, traced.trace_id or os.urandom(16)
    is_root, start_ns = traced.is_root or traced.trace_id is None, int(span.began_s * 1e9)
    failure = traced.failure or (f"error {span.attributes['error']}" if span.attributes.get("error") else "")
    return Span(
        trace_id=trace_id,
        span_id=trace_id[:8] if is_root else os.urandom(8),
        parent_span_id=b"" if is_root else trace_id[:8],
        name=span.name,
        kind=Span.SPAN_KIND_SERVER if "peer" in span.attributes else Span.SPAN_KIND_INTERNAL,
        start_time_unix_nano=start_ns,
        end_time_unix_nano=start_ns + span.duration_us * 1000,
        attributes=_to_otlp_attributes("flurm.", span.attributes),
        status=Status(code=Status.STATUS_CODE_ERROR, message=failure) if failure else None,
    )


def _to_otlp_attributes(prefix: str, attributes: Mapping[str, str | int]) -> list[KeyValue]:
    """Convert attributes to OTLP key-value messages, prepending `prefix` to each key."""
    return [KeyValue(key=prefix + name, value=_to_otlp_value(value)) for name, value in attributes.items()]


def _to_otlp_value(value: str | int) -> AnyValue:
    """Wrap a string or integer as an OTLP value, replacing characters that UTF-8 cannot encode."""
    if isinstance(value, str):
        return AnyValue(string_value=value.encode(errors="replace").decode())
    return AnyValue(int_value=value)
