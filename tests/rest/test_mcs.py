"""A running controller filters jobs by MCS label in REST and in the web UI."""

from tests.rest.served import OTHER, SLURM, USER, Served
from tests.web.stage import Visitor

SETTINGS = '[flurm.slurm]\nPrivateData = "jobs"\nMCSPlugin = "mcs/user"\nMCSParameters = "privatedata"\n'


def test_another_users_labelled_job_is_hidden_and_an_unlabelled_one_is_shown(tmp_path):
    with Served.running(tmp_path, SETTINGS) as served:
        hidden, shown = served.submit(USER, mcs_label=USER), served.submit(USER)
        rest, web = served.door(OTHER), Visitor(served.config.http_port, served.token(OTHER))
        assert [job["job_id"] for job in rest.ask("GET", f"{SLURM}/jobs").json["jobs"]] == [shown]
        assert rest.ask("GET", f"{SLURM}/job/{hidden}").json["jobs"] == []
        assert [web.get(f"/jobs/{each}").status for each in (hidden, shown)] == [404, 200]
        assert Visitor(served.config.http_port).get(f"/jobs/{shown}").status != 200
