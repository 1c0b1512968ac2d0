"""A controller fixture with hidden and restricted partitions, for tests of PrivateData."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from flurm.app.application import Application
from flurm.cli.common import control_request
from protocol.auth import Signer
from protocol.versions import Version
from tests.support.controller.in_process import free_ports, running_controller
from tests.support.faults.daemons import RpcClient
from tests.support.waiting import wait_until

OWNER, FIRST_ID = 987654321, 61234567
"""Numbers that cannot appear in a page by chance."""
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
    """Yield a controller with one job in the open partition and one in the hidden partition."""
    conf = tmp_path / "slurm.conf"
    conf.write_text(CONF.format(first=FIRST_ID, ports=free_ports(2)) + request.param)
    with running_controller(tmp_path, slurm_conf=str(conf), controller_name="localhost") as application:
        signer = Signer(application.system.env.authority.signer.key, OWNER, OWNER)
        client = RpcClient(("127.0.0.1", application.config.slurmctld_port), signer, Version.V24_11)
        for name, partition in (("zebra", "lobby"), ("okapi", "cellar")):
            client.submit("true", name=name, partition=partition, user_id=OWNER, group_id=OWNER)
        wait_until(lambda: str(OWNER) in str(control_request(application.config, "/api/trace")))
        yield application
