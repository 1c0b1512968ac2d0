"""A daemon that has hung, or was away, begins nothing of jobs that have lost its node meanwhile."""

import contextlib
import os
import signal
import socket
import time

import pytest

from actors.node_daemon.wanted import FRESH_S
from flurm.net import rpc
from protocol.constants import LaunchFlag, MessageType
from protocol.errno import Errno
from protocol.exchange import make_request
from protocol.messages import Allocation, ReturnCode
from protocol.messages.launch import PrologLaunch
from tests.application.controllers import until
from tests.node_daemon.conftest import USER
from tests.node_daemon.controller import launch
from tests.node_daemon.srun import Srun, step_of
from tests.thorough import thorough_only

pytestmark = thorough_only

ASKED, BATCH = MessageType.REQUEST_JOB_ALLOCATION_INFO, MessageType.REQUEST_BATCH_JOB_LAUNCH
REFUSED = "discarding a delayed job launch request"


def says(cluster, word):
    """Have the controller say that jobs run on these nodes, or answer with this number."""

    def answer(heard):
        if heard.msg_type == ASKED and isinstance(word, str):
            return MessageType.RESPONSE_JOB_ALLOCATION_INFO, Allocation(node_list=word)
        return MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=word if heard.msg_type == ASKED else 0)

    cluster.controller.answers = answer


@contextlib.contextmanager
def hanging(cluster):
    cluster.process.send_signal(signal.SIGSTOP)
    os.waitpid(cluster.process.pid, os.WUNTRACED)
    try:
        yield
    finally:
        cluster.process.send_signal(signal.SIGCONT)


def sent(cluster, msg_type, record):
    """The connection on which a request waits for its answer."""
    cluster.jobs.add(7)
    connection = socket.create_connection(cluster.node.address)
    connection.sendall(make_request(msg_type, record, cluster.node.version, cluster.signer, time.time()))
    return connection


def script(cluster):
    return launch(7, "exit 3", str(cluster.work), USER.pw_uid, USER.pw_gid)


def is_refused(cluster):
    until(lambda: REFUSED in cluster.log.read_text() or "job launched" in cluster.log.read_text())
    return REFUSED in cluster.log.read_text() and not list(cluster.place.glob("spool/job*"))


@pytest.mark.parametrize("word", ["n2", Errno.ESLURM_JOB_PENDING])
def test_a_launch_that_its_sender_has_given_up_is_not_begun_without_a_yes(cluster, word):
    says(cluster, word)
    with hanging(cluster):
        sent(cluster, BATCH, script(cluster)).close()
    assert is_refused(cluster)


@pytest.mark.parametrize("nodes", ["n1", "n2"])
def test_a_launch_of_a_controller_that_restarts_waits_for_its_word(cluster, nodes):
    says(cluster, Errno.ESLURM_IN_STANDBY_MODE)
    with hanging(cluster):
        sent(cluster, BATCH, script(cluster)).close()
    until(lambda: "cannot ask the controller whether a delayed job launch is still valid" in cluster.log.read_text())
    assert not list(cluster.place.glob("spool/job*"))
    says(cluster, nodes)
    assert is_refused(cluster) if nodes == "n2" else cluster.ended(7).job_rc == 3 << 8


def test_a_script_that_runs_elsewhere_is_not_refused_aloud_for_slurmctld_would_end_it_there(cluster):
    says(cluster, "n2")
    with hanging(cluster):
        connection = sent(cluster, BATCH, script(cluster))
        connection.shutdown(socket.SHUT_WR)  # it counts as late at once
    with connection, connection.makefile("rb") as answer:
        assert rpc.answer_of(answer.read()[4:], cluster.node.address).body.return_code == 0
    assert is_refused(cluster)


def test_with_one_it_is_for_slurmctld_would_not_send_it_again(cluster):
    says(cluster, "n[1-2]")
    with hanging(cluster):
        sent(cluster, BATCH, script(cluster)).close()
    assert cluster.ended(7).job_rc == 3 << 8


@pytest.mark.parametrize(("word", "begins"), [("n2", False), (Errno.ESLURM_IN_STANDBY_MODE, True)])
def test_an_old_launch_whose_sender_still_waits_is_begun_without_a_no(cluster, word, begins):
    says(cluster, word)
    with hanging(cluster):
        connection = sent(cluster, BATCH, script(cluster))
        time.sleep(FRESH_S + 0.1)
    with connection:
        assert is_refused(cluster) is not begins


def test_nobody_is_asked_about_a_launch_whose_credential_alone_seems_old(cluster):
    record = script(cluster)
    record.cred.credential.ctime -= 100
    cluster.jobs.add(7)
    began_s = time.monotonic()
    assert rpc.call(cluster.node.address, BATCH, record, version=cluster.node.version, signer=cluster.signer)
    is_fresh = time.monotonic() - began_s < FRESH_S
    assert cluster.ended(7).job_rc == 3 << 8
    assert not (is_fresh and cluster.controller.drain(ASKED))


def test_no_late_step_begins_that_no_srun_attends(cluster):
    says(cluster, "n2")
    with contextlib.closing(Srun(cluster.signer, step_of(7))) as srun, hanging(cluster):
        sent(cluster, MessageType.REQUEST_LAUNCH_TASKS, srun.request("true", flags=int(LaunchFlag.LOCAL_IO))).close()
    assert is_refused(cluster)


def test_no_late_prolog_runs(site):
    site.start()
    says(site, "n2")
    with hanging(site):
        sent(site, MessageType.REQUEST_LAUNCH_PROLOG, PrologLaunch(job_id=7, slurm_cred=site.credential(7))).close()
    until(lambda: REFUSED in site.log.read_text(), 5)


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("nodes", ["n1", "n2"])
def test_a_script_that_has_waited_long_for_its_prolog_begins_only_where_its_job_still_is(site, nodes, is_killed):
    site.says("prolog", "begun", f"read go < {site.place}/prolog.said")
    site.start()
    site.launch(7, "exit 3")
    assert site.said("prolog") == "begun"
    says(site, nodes)
    with hanging(site):
        (site.place / "prolog.said").write_text("go\n")
        time.sleep(FRESH_S + 0.1)
        if is_killed:
            site.stop(signal.SIGKILL)
            site.program("prolog", "true")
            site.start()
    if nodes == "n1":
        assert site.ended(7).job_rc == 3 << 8
        return
    until(lambda: "job ended" in site.log.read_text() and not list(site.place.glob("spool/job*")), 5)
    assert not (site.work / "slurm-7.out").exists()
    assert not site.controller.drain(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT)
    assert (site.terminate(7), site.epilog(7)) == (0, 0)
