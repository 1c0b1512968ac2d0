"""PrivateData also applies to the HTTP port, while the control socket shows everything."""

import contextlib
import urllib.error
import urllib.request
from pathlib import Path

import msgspec
import pytest

from flurm.app.application import Application
from flurm.cli.common import control_request
from flurm.controller.messages import SnapshotStats
from flurm.web import app
from tests.support.controller.private_data import FIRST_ID, OWNER, PRIVATE, controller
from tests.support.faults.daemons import ControlConnection

__all__ = ["controller"]  # Fixtures.


def fetch_all_pages(application: Application) -> dict[str, str]:
    """Return the body of every route on the HTTP port, by path."""
    bodies = {}
    for route in app.create_public_app(application.system).routes:
        url = f"http://127.0.0.1:{application.config.http_port}{route.path}"
        try:
            with urllib.request.urlopen(url, timeout=60) as response:
                bodies[route.path] = response.read().decode()
        except urllib.error.HTTPError as error:
            bodies[route.path] = error.read().decode()
    return bodies


@pytest.mark.keys("PrivateData.jobs", "PrivateData.nodes", "PrivateData.partitions")
@pytest.mark.parametrize("controller", [PRIVATE], indirect=True)
def test_anonymous_client_sees_no_private_data(controller):
    traces = ("zebra", "okapi", str(OWNER), str(FIRST_ID), str(FIRST_ID + 1), "attic", "lobby", "cellar", "vault")
    bodies = fetch_all_pages(controller)
    assert len(bodies) >= 6
    assert [(path, trace) for path, text in bodies.items() for trace in traces if trace in text] == []
    assert "flurm_nodes" not in bodies["/metrics"] and "flurm_jobs_pending 1" in bodies["/metrics"], (
        "the node metrics and the other job must be hidden"
    )


@pytest.mark.parametrize("controller", [""], indirect=True)
def test_anonymous_client_sees_only_what_squeue_and_sinfo_list(controller):
    page = " ".join(fetch_all_pages(controller).values())
    assert [name for name in ("zebra", "attic1", "okapi", "attic2", "cellar") if name in page] == ["zebra", "attic1"]


@pytest.mark.parametrize("controller", [PRIVATE], indirect=True)
def test_the_control_socket_shows_everything(controller):
    page = ""
    for path in ("/", "/nodes"):
        with contextlib.closing(ControlConnection(Path(controller.config.state_dir, "flurm.sock"))) as connection:
            connection.request("GET", path)
            page += connection.getresponse().read().decode()
    assert all(name in page for name in ("zebra", "okapi", "attic1", "attic2", "cellar", str(OWNER)))


@pytest.mark.parametrize("controller", [""], indirect=True)
def test_anonymous_client_sees_snapshot_failure_without_path(controller):
    snapshot_path = f"{controller.config.state_dir}/snapshots/snapshot-7.snap"
    controller.system.env.published.snapshots = msgspec.structs.replace(
        SnapshotStats(), failure=f"{snapshot_path}: no space left"
    )
    assert snapshot_path in control_request(controller.config, "/health")["snapshot_failure"]
    bodies = fetch_all_pages(controller)
    assert "snapshot_failure" in bodies["/health"]
    assert [path for path, text in bodies.items() if controller.config.state_dir in text] == []
