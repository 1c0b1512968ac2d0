"""Generator of the metrics reference, from the table that also supplies the help text of `/metrics`."""

from docs.tools.formatting import page
from flurm.config.reference.markdown import render_table
from flurm.web.metric_definitions import SECTIONS, MetricDefinition

PAGE = "metrics.md"
_INTRODUCTION = """\
# Metrics

Each controller serves these Prometheus metrics at `/metrics` on its HTTP port, together with the standard `process_*`
metrics. See [Monitoring](../administration/monitoring.md) for how to collect them.

The gauges for jobs, nodes and resources count only what the requesting user may see. A controller whose copy of the
cluster state is out of date omits these gauges, so that dashboards do not show stale values. Metrics of an optional
feature, such as trace export, appear only while that feature is enabled."""


def render() -> str:
    """Return the page, with one table per section."""
    blocks = [_INTRODUCTION]
    for heading, definitions in SECTIONS.items():
        blocks += [f"## {heading}", render_table(("Metric", "Type", "Labels", "Description"), map(_row, definitions))]
    return page("flurm/web/metric_definitions.py", blocks)


def _row(metric: MetricDefinition) -> tuple[str, ...]:
    name = f"{metric.name}_total" if metric.type == "counter" else metric.name
    alias = f" Also exported as `{metric.name}`." if metric.has_alias else ""
    return f"`{name}`", metric.type, ", ".join(f"`{label}`" for label in metric.labels), f"{metric.help}.{alias}"
