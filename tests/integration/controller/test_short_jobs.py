"""Completion of a job without steps, and load reports in heartbeats, on a controller with its node."""

from flurm.bridge.info.nodes import NodeLoad
from flurm.core.records.enums import JobState
from tests.support.controller.in_process import client_of, running_controller
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

TIMEOUT_S = 100


@thorough_only
def test_job_ends_with_its_script_and_heartbeat_reports_load(tmp_path, monkeypatch):
    with running_controller(tmp_path, embedded_node=True, heartbeat_interval=500) as application:
        published = application.system.env.published
        job_id = client_of(application).submit("exit 3")
        wait_until(lambda: published.cluster.jobs[job_id].state is JobState.FAILED, TIMEOUT_S)
        assert not published.cluster.jobs[job_id].is_completing
        wait_until(lambda: not list((tmp_path / "spool").glob("*/job*")), TIMEOUT_S)

        # ignore the load in registrations
        monkeypatch.setattr("actors.node_manager.NodeLoad", lambda *_: NodeLoad(0, 0))
        (name,) = published.loads
        published.loads[name] = NodeLoad(0, 0)
        wait_until(lambda: published.loads[name].free_memory_mib, TIMEOUT_S)
