"""A running controller filters jobs by MCS label in REST and in the web UI."""

from tests.support.rest.server import OTHER, SLURM, USER, RestServer
from tests.support.web.harness import WebClient

SETTINGS = '[flurm.slurm]\nPrivateData = "jobs"\nMCSPlugin = "mcs/user"\nMCSParameters = "privatedata"\n'


def test_other_users_job_is_hidden_only_if_labelled(tmp_path):
    with RestServer.running(tmp_path, SETTINGS) as server:
        hidden, visible = server.submit(USER, mcs_label=USER), server.submit(USER)
        rest, web = server.client(OTHER), WebClient(server.config.http_port, server.token(OTHER))
        assert [job["job_id"] for job in rest.request("GET", f"{SLURM}/jobs").json["jobs"]] == [visible]
        assert rest.request("GET", f"{SLURM}/job/{hidden}").json["jobs"] == []
        assert [web.get(f"/jobs/{job_id}").status for job_id in (hidden, visible)] == [404, 200]
        assert WebClient(server.config.http_port).get(f"/jobs/{visible}").status != 200
