"""Who may use the lease messages of the controller and of flurmd, and which runs a termination request reaches."""

import errno
import os

import pytest

from flurm.net import rpc
from protocol.auth import Signer
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.leases import LEASE_ADDRESS, LeaseReply, LeaseRequest, to_message
from protocol.messages import ForwardData
from protocol.versions import Version
from tests.support.controller.in_process import running_controller
from tests.support.flurmd.cluster import FlurmdCluster
from tests.thorough import thorough_only

NOBODY = 65534
REQUEST = to_message(LeaseRequest("n1", "boot", released=("1.0.1",)))


def send(port, key, message, uid):
    address, signer = ("127.0.0.1", port), Signer(key, uid, uid)
    return rpc.call(address, MessageType.REQUEST_FORWARD_DATA, message, version=Version.V24_11, signer=signer).body


@pytest.fixture(scope="module")
def controller(tmp_path_factory):
    with running_controller(tmp_path_factory.mktemp("leases")) as application:
        yield application.config.slurmctld_port, application.system.env.authority.signer.key


def test_only_node_daemons_may_renew_or_release_leases(controller):
    assert send(*controller, REQUEST, os.getuid()) == to_message(LeaseReply({}))
    assert send(*controller, REQUEST, NOBODY).return_code == Errno.ESLURM_USER_ID_MISSING


@pytest.mark.parametrize("data", [b"", b'{"node": "\xff"}', b'{"node": "n1", "holder": "", "released": ["x"]}'])
def test_malformed_request_is_refused(controller, data):
    assert send(*controller, ForwardData(LEASE_ADDRESS, len(data), data), os.getuid()).return_code == errno.EBADMSG


@thorough_only
def test_users_may_not_prompt_a_node_to_renew():
    node = FlurmdCluster()
    try:
        node.start()
        codes = [send(node.port, node.signer.key, to_message(None), uid).return_code for uid in (NOBODY, os.getuid())]
        assert codes == [Errno.ESLURM_INVALID_JOB_ID, 0]
    finally:
        node.close()
