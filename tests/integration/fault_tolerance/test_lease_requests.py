"""Authorization and validation of lease messages, and delayed termination requests for fenced runs."""

import errno
import os

import pytest

from flurm.net import rpc
from flurm.node.lease_files import LeaseFile, lease_clock_s
from flurm.node.lease_state import LeaseState
from flurm.slurm.launch.run_options import store_run_options
from protocol.auth import Signer
from protocol.constants import JobState, MessageType
from protocol.credential import make_unsigned_credential
from protocol.errno import Errno
from protocol.extensions import PromptRenewal, encode_request
from protocol.leases import LeaseRequest
from protocol.messages import ForwardData
from protocol.versions import Version
from tests.support.controller.in_process import running_controller
from tests.support.flurmd.cluster import USER, FlurmdCluster
from tests.support.flurmd.fake_controller import kill_request, launch_request
from tests.thorough import thorough_only

NOBODY = 65534
REQUEST = encode_request(LeaseRequest("n1", "boot", released=("1.0.1",)))


def send(port, key, message, uid):
    address, signer = ("127.0.0.1", port), Signer(key, uid, uid)
    return rpc.call(address, MessageType.REQUEST_FORWARD_DATA, message, version=Version.V24_11, signer=signer).body


@pytest.fixture(scope="module")
def controller(tmp_path_factory):
    with running_controller(tmp_path_factory.mktemp("leases")) as application:
        yield application.config.slurmctld_port, application.system.env.authority.signer.key


def test_only_node_daemons_may_renew_or_release_leases(controller):
    assert send(*controller, REQUEST, os.getuid()) == ForwardData("/dev/null/flurm-lease", 13, b'{"grants":{}}')
    assert send(*controller, REQUEST, NOBODY).return_code == Errno.ESLURM_USER_ID_MISSING


@pytest.mark.parametrize("data", [b"", b'{"node": "\xff"}', b'{"node": "n1", "holder": "", "released": ["x"]}'])
def test_malformed_request_is_refused(controller, data):
    assert (
        send(*controller, ForwardData("/dev/null/flurm-lease", len(data), data), os.getuid()).return_code
        == errno.EBADMSG
    )


@pytest.fixture(scope="module")
def flurmd():
    cluster = FlurmdCluster()
    cluster.start()
    yield cluster
    cluster.close()


@thorough_only
def test_users_may_not_prompt_a_node_to_renew(flurmd):
    codes = [
        send(flurmd.port, flurmd.signer.key, encode_request(PromptRenewal()), uid).return_code
        for uid in (NOBODY, os.getuid())
    ]
    assert codes == [Errno.ESLURM_USER_ID_MISSING, 0]


@thorough_only
def test_delayed_termination_of_the_previous_run_spares_a_fenced_run(flurmd):
    with LeaseFile(flurmd.directory / "spool", "7.1.1", create=True) as lease:
        lease.write(LeaseState(lease_clock_s() + 1000))
    body = launch_request(7, "", "/", USER.pw_uid, USER.pw_gid, restarts=1).cred.credential
    store_run_options(body, {"lease": "7.1.1", "number": 1})
    requeue = kill_request(7, JobState.PENDING)
    requeue.has_slurm_cred, requeue.slurm_cred = 1, make_unsigned_credential(body, Version.V24_11)
    assert flurmd.launch(7, "until [ -e go ]; do sleep 0.1; done; sleep 0.5", restarts=1, cred=requeue.slurm_cred) == 0
    flurmd.node.call(MessageType.REQUEST_TERMINATE_JOB, requeue)
    (flurmd.work / "go").touch()
    assert flurmd.wait_for_completion(7).job_rc == 0
