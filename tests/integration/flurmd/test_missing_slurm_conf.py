"""Tests that a node without the cluster's slurm.conf logs which site scripts it will not run."""

from protocol.constants import MessageType
from protocol.messages import BuildInfoResponse
from protocol.messages.nodes import NodeRegistrationResponse
from tests.support.node.harness import wait_until


def test_node_without_slurm_conf_logs_skipped_site_scripts(stopped_cluster):
    cluster = stopped_cluster
    build_info = BuildInfoResponse(prolog="/site/prolog", prologs=["/site/prolog"], task_epilog="/site/after")
    cluster.controller.responder = lambda request: (
        (MessageType.RESPONSE_BUILD_INFO, build_info)
        if request.msg_type == MessageType.REQUEST_BUILD_INFO
        else (MessageType.RESPONSE_NODE_REGISTRATION, NodeRegistrationResponse(tres_list=[]))
    )
    cluster.start()
    wait_until(lambda: "site programs will not run" in cluster.log.read_text())
    assert '"Prolog,TaskEpilog"' in cluster.log.read_text()
