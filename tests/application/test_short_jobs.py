"""A controller and its node: what a job without steps costs them, and what heartbeats bring."""

from flurm.bridge.shown.nodes import Load
from flurm.core.records.enums import JobState
from tests.application.controllers import running, until
from tests.deploy.test_traces import PATIENCE_S, client_of
from tests.thorough import thorough_only


@thorough_only
def test_a_job_is_over_with_the_end_of_its_script_and_a_heartbeat_brings_the_load(tmp_path, monkeypatch):
    with running(tmp_path, embedded_node=True, heartbeat_interval=500) as application:
        published = application.system.env.published
        job_id = client_of(application).submit("exit 3")
        until(lambda: published.cluster.jobs[job_id].state is JobState.FAILED, PATIENCE_S)
        assert not published.cluster.jobs[job_id].is_completing
        until(lambda: not list((tmp_path / "spool").glob("*/job*")), PATIENCE_S)

        monkeypatch.setattr("actors.net.serving.Load", lambda *_: Load(0, 0))  # as if no registration said anything
        (name,) = published.loads
        published.loads[name] = Load(0, 0)
        until(lambda: published.loads[name].free_memory_mib, PATIENCE_S)
