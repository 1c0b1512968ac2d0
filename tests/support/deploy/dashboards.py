"""The dashboards in deploy/grafana, and their queries as Grafana sends them."""

import json

from tests.support.deploy.images import DEPLOY

DASHBOARDS = {path.stem: json.loads(path.read_text()) for path in sorted(DEPLOY.glob("grafana/dashboards/*.json"))}


def dashboard_queries(*names: str) -> dict[str, str]:
    """Return the PromQL queries of the named dashboards, keyed by dashboard, panel and legend."""
    return {
        f"{name}: {panel['title']}: {target['legendFormat']}": target["expr"].replace("$__rate_interval", "5m")
        for name in names
        for panel in DASHBOARDS[name]["panels"]
        for target in panel["targets"]
    }
