"""Tests of the request that makes flurmd run the built-in health checks."""

import errno

import msgspec

from protocol.auth import Signer
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.extensions import encode_request
from protocol.messages import ForwardData
from protocol.node_health import HealthChecks, HealthReport
from tests.support.flurmd.fake_controller import NodeClient
from tests.thorough import thorough_only

FORWARD_DATA = MessageType.REQUEST_FORWARD_DATA


@thorough_only
def test_only_the_controller_starts_the_checks_and_they_cover_the_spool(cluster):
    user = NodeClient(cluster.node.address, Signer(cluster.signer.key, 4711, 4711))
    assert user.call_rc(FORWARD_DATA, encode_request(HealthChecks())) == Errno.ESLURM_USER_ID_MISSING
    assert cluster.node.call_rc(FORWARD_DATA, ForwardData("/dev/null/flurm-health", 1, b"{")) == errno.EINVAL
    assert cluster.node.call_rc(FORWARD_DATA, encode_request(HealthChecks(min_free_mib=1 << 50))) == 0
    records = iter(lambda: cluster.controller.wait_for(FORWARD_DATA).record, None)
    report = next(record for record in records if record.address == "/dev/null/flurm-health")
    [problem] = msgspec.json.decode(report.data, type=HealthReport).problems
    assert "spool" in problem and problem.endswith("MiB required")
