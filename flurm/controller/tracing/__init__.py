"""Exports the tracer's spans and job lifecycles to an OpenTelemetry collector, if `otlp_endpoint` is set.

Each job is one trace. Its root span, `job`, runs from submission to end. Its children are one span per stage
(`pending`, `running` and so on) and the tracer's spans for the job, such as its submission and launch. Trace IDs derive
from replicated state, so a trace continues across a failover. Any other span is its own trace.

Start with `job_spans`, which turns job changes into spans. `export` queues them, and `otlp` sends them.

This package may import the rest of `flurm.controller` and the layers below it, but not `actors`.
"""
