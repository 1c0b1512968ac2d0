"""A node that lacks the site's slurm.conf runs none of its programs, and says so."""

from protocol.constants import MessageType
from protocol.messages import BuildInfoResponse
from protocol.messages.nodes import NodeRegistrationResponse
from tests.node.node import wait_until


def test_a_node_without_a_slurm_conf_names_the_programs_of_the_cluster_that_it_does_not_run(stopped_cluster):
    cluster = stopped_cluster
    site = BuildInfoResponse(prolog="/site/prolog", prologs=["/site/prolog"], task_epilog="/site/after")
    cluster.controller.answers = lambda heard: (
        (MessageType.RESPONSE_BUILD_INFO, site)
        if heard.msg_type == MessageType.REQUEST_BUILD_INFO
        else (MessageType.RESPONSE_NODE_REGISTRATION, NodeRegistrationResponse(tres_list=[]))
    )
    cluster.start()
    wait_until(lambda: "site programs will not run" in cluster.log.read_text())
    assert '"Prolog,TaskEpilog"' in cluster.log.read_text()
