"""`flurm status`, `nodes list` and `plan` show an ordinary user no more than squeue and sinfo do."""

import contextlib
import time

import click
import pytest

from flurm.cli import user_view
from flurm.cli.jobs import job_hints
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from protocol.auth import Signer
from protocol.errno import Errno
from protocol.versions import Version
from tests.support.controller.in_process import free_ports, running_controller
from tests.support.controller.multi_user import ALICE, BOB
from tests.support.faults.daemons import RpcClient

CONF = """\
ClusterName=test
SlurmctldHost=localhost(127.0.0.1)
NodeName=open1 NodeAddr=127.0.0.1 Port={}
NodeName=hidden1 NodeAddr=127.0.0.1 Port={} CPUs=16
PartitionName=open Nodes=open1 Default=YES
PartitionName=hidden Nodes=hidden1 Hidden=YES
"""


@contextlib.contextmanager
def connect_as_alice(directory, settings=""):
    """Yield Alice's connection to a cluster with one job of hers, and one of Bob's in each partition."""
    (conf := directory / "slurm.conf").write_text(CONF.format(*free_ports(2)) + settings)
    with running_controller(directory, slurm_conf=str(conf), controller_name="localhost") as application:
        key, address = application.system.env.authority.signer.key, ("127.0.0.1", application.config.slurmctld_port)
        for uid, name, partition in ((ALICE, "own", "open"), (BOB, "other", "open"), (BOB, "secret", "hidden")):
            RpcClient(address, Signer(key, uid, uid), Version.V24_11).submit(
                "true", name=name, partition=partition, user_id=uid, group_id=uid, begin_time=int(time.time()) + 3600
            )
        yield ControllerClient([address], Signer(key, ALICE, ALICE))


def rejection_hint(controller):
    job_hints.explain_rejection(error := RpcError(Errno.ESLURM_INVALID_GRES), controller)
    return error.message


def test_hidden_partitions_stay_hidden(tmp_path):
    with connect_as_alice(tmp_path) as controller:
        status = user_view.fetch_status(controller)
        assert (status["nodes"]["total"], status["jobs"]["pending"]) == (1, 2)
        assert [row["node"] for row in user_view.fetch_node_rows(controller)] == ["open1"]
        assert [row["name"] for row in user_view.fetch_plan(controller, 1)["rows"]] == ["own", "other"]
        assert "1 node with 1 CPU," in rejection_hint(controller)


def test_private_jobs_and_nodes_stay_private(tmp_path):
    with connect_as_alice(tmp_path, "PrivateData=jobs,nodes,partitions,reservations\n") as controller:
        status = user_view.fetch_status(controller)
        assert ("nodes" in status, status["jobs"]["pending"]) == (False, 1)
        assert "hidden by PrivateData" in user_view.format_status(status)
        assert [row["name"] for row in user_view.fetch_plan(controller, 1)["rows"]] == ["own"]
        assert rejection_hint(controller) is None
        with pytest.raises(click.ClickException, match="PrivateData=nodes"):
            user_view.fetch_node_rows(controller)


@pytest.mark.parametrize(("settings", "expected"), [("", ["drained     node open1: fan"]), ("PrivateData=nodes\n", [])])
def test_status_shows_reasons_of_visible_nodes_only(tmp_path, settings, expected):
    with connect_as_alice(tmp_path, f"DownNodes=open1,hidden1 State=DRAIN Reason=fan\n{settings}") as controller:
        status = user_view.fetch_status(controller)
    assert [line for line in user_view.format_status(status).splitlines() if "fan" in line] == expected
    assert "hidden1" not in str(status)
