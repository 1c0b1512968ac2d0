"""Supervisor of metrics, tracing and health checks, which must not disturb the rest of the controller."""

from flurm.otp import ONE_FOR_ONE, Child, Supervisor

SPEC = Supervisor(
    description="supervises metrics, tracing and health checks",
    strategy=ONE_FOR_ONE,
    intensity=10,
    period_s=60,
    children=(
        Child(
            "flurm_prometheus_exporter",
            "actors.prometheus_exporter:PrometheusExporter",
            description="serves metrics, the web UI and the console",
        ),
        Child("flurm_tracer", "actors.tracer:Tracer", description="keeps the timings of recent requests"),
        Child("flurm_health_checker", "actors.health_checker:HealthChecker", description="computes the health report"),
    ),
)
