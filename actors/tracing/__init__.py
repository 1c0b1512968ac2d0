"""The tracer's spans, and the lives of jobs, for an OpenTelemetry collector: only where `otlp_endpoint` names one.

A job is one trace. Its root is the span `job`, from submission to end; below it stand a span for each stage (`pending`,
`running` ...) and the tracer's spans that name the job: its submission, its launch, its node's report. Ids are made of
what all controllers know of the job, so the trace goes on when another one leads. Any other span is its own trace.

`lives` makes spans of what commands do to jobs, `export` keeps spans until the collector has them, `otlp` talks to it.
"""
