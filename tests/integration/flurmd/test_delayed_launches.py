"""Tests that a daemon that was hung or down launches nothing for jobs that have since left its node."""

import contextlib
import os
import signal
import socket
import time

import pytest

from flurm.net import rpc
from flurm.node.daemon.allocation_check import MAX_LAUNCH_AGE_S
from protocol.constants import LaunchFlag, MessageType
from protocol.errno import Errno
from protocol.exchange import make_request
from protocol.messages import Allocation, ReturnCode
from protocol.messages.launch import PrologLaunch
from tests.support.flurmd.cluster import USER
from tests.support.flurmd.fake_controller import launch_request
from tests.support.flurmd.fake_srun import FakeSrun, srun_step_id
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = thorough_only

ALLOCATION_QUERY, BATCH = MessageType.REQUEST_JOB_ALLOCATION_INFO, MessageType.REQUEST_BATCH_JOB_LAUNCH
DISCARD_MESSAGE = "discarding a delayed job launch request"


def set_allocation_reply(cluster, nodes_or_error):
    """Make the controller answer allocation queries with a node list or an error code."""

    def respond(request):
        if request.msg_type == ALLOCATION_QUERY and isinstance(nodes_or_error, str):
            return MessageType.RESPONSE_JOB_ALLOCATION_INFO, Allocation(node_list=nodes_or_error)
        return MessageType.RESPONSE_SLURM_RC, ReturnCode(
            return_code=nodes_or_error if request.msg_type == ALLOCATION_QUERY else 0
        )

    cluster.controller.responder = respond


@contextlib.contextmanager
def daemon_paused(cluster):
    """Keep the daemon stopped with SIGSTOP for the duration of the block."""
    cluster.process.send_signal(signal.SIGSTOP)
    os.waitpid(cluster.process.pid, os.WUNTRACED)
    try:
        yield
    finally:
        cluster.process.send_signal(signal.SIGCONT)


def send_request(cluster, msg_type, record):
    """Send a request for job 7 and return the connection without reading the response."""
    cluster.jobs.add(7)
    connection = socket.create_connection(cluster.node.address)
    connection.sendall(make_request(msg_type, record, cluster.node.version, cluster.signer, time.time()))
    return connection


def batch_request(cluster):
    return launch_request(7, "exit 3", str(cluster.work), USER.pw_uid, USER.pw_gid)


def is_discarded(cluster):
    """Wait for the daemon to decide on a launch, and return whether it discarded it."""
    wait_until(lambda: DISCARD_MESSAGE in cluster.log.read_text() or "job launched" in cluster.log.read_text())
    return DISCARD_MESSAGE in cluster.log.read_text() and not list(cluster.directory.glob("spool/job*"))


@pytest.mark.parametrize("nodes_or_error", ["n2", Errno.ESLURM_JOB_PENDING])
def test_abandoned_launch_is_discarded_without_confirmation(cluster, nodes_or_error):
    set_allocation_reply(cluster, nodes_or_error)
    with daemon_paused(cluster):
        send_request(cluster, BATCH, batch_request(cluster)).close()
    assert is_discarded(cluster)


@pytest.mark.parametrize("nodes", ["n1", "n2"])
def test_abandoned_launch_waits_for_restarting_controller(cluster, nodes):
    set_allocation_reply(cluster, Errno.ESLURM_IN_STANDBY_MODE)
    with daemon_paused(cluster):
        send_request(cluster, BATCH, batch_request(cluster)).close()
    wait_until(
        lambda: "cannot ask the controller whether a delayed job launch is still valid" in cluster.log.read_text()
    )
    assert not list(cluster.directory.glob("spool/job*"))
    set_allocation_reply(cluster, nodes)
    assert is_discarded(cluster) if nodes == "n2" else cluster.wait_for_completion(7).job_rc == 3 << 8


def test_discarded_batch_launch_returns_success(cluster):
    """On an error, slurmctld would end the job on the node where it now runs."""
    set_allocation_reply(cluster, "n2")
    with daemon_paused(cluster):
        connection = send_request(cluster, BATCH, batch_request(cluster))
        connection.shutdown(socket.SHUT_WR)  # Makes the request count as delayed immediately.
    with connection, connection.makefile("rb") as stream:
        assert rpc.decode_response(stream.read()[4:], cluster.node.address).body.return_code == 0
    assert is_discarded(cluster)


def test_abandoned_launch_runs_if_controller_confirms(cluster):
    """slurmctld would not send the launch again."""
    set_allocation_reply(cluster, "n[1-2]")
    with daemon_paused(cluster):
        send_request(cluster, BATCH, batch_request(cluster)).close()
    assert cluster.wait_for_completion(7).job_rc == 3 << 8


@pytest.mark.parametrize(("nodes_or_error", "starts"), [("n2", False), (Errno.ESLURM_IN_STANDBY_MODE, True)])
def test_old_launch_with_waiting_sender_runs_unless_denied(cluster, nodes_or_error, starts):
    set_allocation_reply(cluster, nodes_or_error)
    with daemon_paused(cluster):
        connection = send_request(cluster, BATCH, batch_request(cluster))
        time.sleep(MAX_LAUNCH_AGE_S + 0.1)
    with connection:
        assert is_discarded(cluster) is not starts


def test_old_credential_alone_causes_no_allocation_query(cluster):
    record = batch_request(cluster)
    record.cred.credential.ctime -= 100
    cluster.jobs.add(7)
    start_s = time.monotonic()
    assert rpc.call(cluster.node.address, BATCH, record, version=cluster.node.version, signer=cluster.signer)
    is_fresh = time.monotonic() - start_s < MAX_LAUNCH_AGE_S
    assert cluster.wait_for_completion(7).job_rc == 3 << 8
    assert not (is_fresh and cluster.controller.drain(ALLOCATION_QUERY))


def test_delayed_step_without_srun_connection_is_discarded(cluster):
    set_allocation_reply(cluster, "n2")
    with contextlib.closing(FakeSrun(cluster.signer, srun_step_id(7))) as srun, daemon_paused(cluster):
        send_request(
            cluster, MessageType.REQUEST_LAUNCH_TASKS, srun.request("true", flags=int(LaunchFlag.LOCAL_IO))
        ).close()
    assert is_discarded(cluster)


def test_delayed_prolog_is_discarded(site):
    site.start()
    set_allocation_reply(site, "n2")
    with daemon_paused(site):
        send_request(
            site, MessageType.REQUEST_LAUNCH_PROLOG, PrologLaunch(job_id=7, slurm_cred=site.credential(7))
        ).close()
    wait_until(lambda: DISCARD_MESSAGE in site.log.read_text(), 5)


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("nodes", ["n1", "n2"])
def test_script_starts_after_long_prolog_only_if_job_is_still_on_node(site, nodes, is_killed):
    site.make_script_echo("prolog", "begun", f"read go < {site.directory}/prolog.said")
    site.start()
    site.launch(7, "exit 3")
    assert site.read_echo("prolog") == "begun"
    set_allocation_reply(site, nodes)
    with daemon_paused(site):
        (site.directory / "prolog.said").write_text("go\n")
        time.sleep(MAX_LAUNCH_AGE_S + 0.1)
        if is_killed:
            site.stop(signal.SIGKILL)
            site.write_script("prolog", "true")
            site.start()
    if nodes == "n1":
        assert site.wait_for_completion(7).job_rc == 3 << 8
        return
    wait_until(lambda: "job ended" in site.log.read_text() and not list(site.directory.glob("spool/job*")), 5)
    assert not (site.work / "slurm-7.out").exists()
    assert not site.controller.drain(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT)
    assert (site.terminate(7), site.wait_for_epilog(7)) == (0, 0)
