"""What a site keeps private is kept from who reaches the HTTP port, too; the control socket shows it."""

from __future__ import annotations

import contextlib
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from actors.messages import Snapshots
from flurm.application import Application
from flurm.cli.common import ask
from flurm.web import app
from protocol.auth import Signer
from protocol.versions import Version
from tests.application.controllers import free_ports, running, until
from tests.faults.daemons import Client, Control

OWNER, FIRST_ID = 987654321, 61234567
"""Numbers that stand in no page by chance."""
CONF = """\
ClusterName=test
SlurmctldHost=localhost(127.0.0.1)
FirstJobId={first}
NodeName=attic1 NodeAddr=127.0.0.1 Port={ports[0]}
NodeName=attic2 NodeAddr=127.0.0.1 Port={ports[1]}
PartitionName=lobby Nodes=attic1 Default=YES
PartitionName=cellar Nodes=attic2 Hidden=YES
PartitionName=vault Nodes=attic2 AllowGroups=no-such-group
"""
PRIVATE = "PrivateData=jobs,usage,nodes,partitions\n"


@pytest.fixture
def controller(tmp_path: Path, request) -> Iterator[Application]:
    """A controller with a job in the open partition and one in the hidden partition."""
    conf = tmp_path / "slurm.conf"
    conf.write_text(CONF.format(first=FIRST_ID, ports=free_ports(2)) + request.param)
    with running(tmp_path, slurm_conf=str(conf), controller_name="localhost") as application:
        signer = Signer(application.system.env.authority.signer.key, OWNER, OWNER)
        client = Client(("127.0.0.1", application.config.slurmctld_port), signer, Version.V24_11)
        for name, partition in (("zebra", "lobby"), ("okapi", "cellar")):
            client.submit("true", name=name, partition=partition, user_id=OWNER, group_id=OWNER)
        until(lambda: str(OWNER) in str(ask(application.config, "/api/trace")))
        yield application


def pages(application: Application) -> dict[str, str]:
    """All that can be read on the HTTP port, by path."""
    found = {}
    for route in app.create(application.system).routes:
        url = f"http://127.0.0.1:{application.config.http_port}{route.path}"
        try:
            with urllib.request.urlopen(url, timeout=60) as answer:
                found[route.path] = answer.read().decode()
        except urllib.error.HTTPError as error:
            found[route.path] = error.read().decode()
    return found


@pytest.mark.keys("PrivateData.jobs", "PrivateData.nodes", "PrivateData.partitions")
@pytest.mark.parametrize("controller", [PRIVATE], indirect=True)
def test_a_stranger_finds_no_trace_of_private_jobs_users_nodes_and_partitions(controller):
    traces = ("zebra", "okapi", str(OWNER), str(FIRST_ID), str(FIRST_ID + 1), "attic", "lobby", "cellar", "vault")
    shown = pages(controller)
    assert len(shown) >= 6
    assert [(path, trace) for path, text in shown.items() for trace in traces if trace in text] == []
    assert "flurm_nodes" not in shown["/metrics"] and "flurm_jobs_pending 1" in shown["/metrics"], "the other is hidden"


@pytest.mark.parametrize("controller", [""], indirect=True)
def test_a_stranger_sees_what_squeue_and_sinfo_list_for_anybody(controller):
    page = " ".join(pages(controller).values())
    assert [word for word in ("zebra", "attic1", "okapi", "attic2", "cellar") if word in page] == ["zebra", "attic1"]


@pytest.mark.parametrize("controller", [PRIVATE], indirect=True)
def test_the_control_socket_shows_everything(controller):
    page = ""
    for path in ("/", "/nodes"):
        with contextlib.closing(Control(Path(controller.config.state_dir, "flurm.sock"))) as connection:
            connection.request("GET", path)
            page += connection.getresponse().read().decode()
    assert all(word in page for word in ("zebra", "okapi", "attic1", "attic2", "cellar", str(OWNER)))


@pytest.mark.parametrize("controller", [""], indirect=True)
def test_a_stranger_is_told_that_a_snapshot_has_failed_and_not_where(controller):
    where = f"{controller.config.state_dir}/snapshots/snapshot-7.snap"
    controller.system.env.published.snapshots = msgspec.structs.replace(Snapshots(), failure=f"{where}: no space left")
    assert where in ask(controller.config, "/health")["snapshot_failure"]
    shown = pages(controller)
    assert "snapshot_failure" in shown["/health"]
    assert [path for path, text in shown.items() if controller.config.state_dir in text] == []
