"""A form that arrives twice, at one controller or at two, acts once."""

import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from flurm.web import routes
from flurm.web.pages import repeated_forms
from tests.support.controller.in_process import running_controller
from tests.support.web.administration import ADMINISTRATOR, COORDINATOR, MEMBER, SETTINGS, AdminSite

SCRIPT = "#!/bin/bash\n#SBATCH --time=2h --hold\ntrue\n"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_controller(tmp_path_factory.mktemp("forms"), **SETTINGS) as application:
        yield AdminSite(application)


def open_form(client, path):
    return {"form-id": re.search(r'name="form-id" value="([^"]+)"', client.get(path).html)[1]}


def test_double_click_submits_one_job_and_a_new_form_another(site):
    client = site.log_in(MEMBER)
    form = open_form(client, "/submit") | {"script": SCRIPT}
    with ThreadPoolExecutor(3) as pool:
        (location,) = set(pool.map(lambda _: client.post("/submit", form).headers["Location"], range(3)))
    assert site.cluster.jobs[int(location.removeprefix("/jobs/"))].spec.time_limit_min == 120
    assert client.post("/submit", form | open_form(client, "/submit")).headers["Location"] != location


def test_form_that_the_server_has_forgotten_submits_no_second_job(site, monkeypatch):
    monkeypatch.setattr(repeated_forms, "_should_keep", lambda _: False)  # As on another controller.
    client = site.log_in(MEMBER)
    form = open_form(client, "/submit") | {"script": SCRIPT}
    assert client.post("/submit", form).headers["Location"] == client.post("/submit", form).headers["Location"]


def test_another_user_with_the_same_form_id_gets_their_own_job(site):
    form = {"form-id": "same", "script": SCRIPT}
    assert len({site.log_in(name).post("/submit", form).headers["Location"] for name in (MEMBER, COORDINATOR)}) == 2


def test_repeated_administration_form_reports_its_first_success(site):
    client = site.log_in(ADMINISTRATOR)
    form = open_form(client, "/admin/create-qos") | {"Name": "once"}
    assert [client.post("/admin/create-qos", form).status for _ in range(2)] == [303, 303]
    assert client.post("/admin/create-qos", form | {"form-id": "other"}).status != 303


def test_every_form_that_changes_something_has_an_id():
    for template in (Path(routes.__file__).parent / "templates").glob("*.html"):
        for action, body in re.findall(r'(?s)<form method="post" action="([^"]*)"(.*?)</form>', template.read_text()):
            assert action in ("/login", "/logout") or "macros.form_id(form_id)" in body, template.name


def test_unknown_user_is_not_added_to_an_account(site):
    response = site.log_in(ADMINISTRATOR).post("/admin/add-users?account=lab", {"Users": "lp,alcie"})
    assert response.status == 400 and "There is no user “alcie”" in response.text
    assert site.association("lab", "lp") is None


@pytest.mark.parametrize(
    ("name", "path", "has_button"),
    [
        (MEMBER, "drain-nodes", False),
        (ADMINISTRATOR, "drain-nodes", True),
        (MEMBER, "add-users?account=lab", False),
        (COORDINATOR, "add-users?account=lab", True),
        (COORDINATOR, "add-users?account=staff", False),
    ],
)
def test_administration_form_has_a_button_only_for_those_who_may_use_it(site, name, path, has_button):
    assert ('<button class="first">' in site.log_in(name).get(f"/admin/{path}").html) == has_button


def test_only_those_who_may_can_pause_continue_and_move(site):
    owner, other = site.log_in(COORDINATOR), site.log_in(MEMBER)
    job = owner.post("/submit", {"script": SCRIPT}).headers["Location"].removeprefix("/jobs/")
    for action, is_paused in (("pause", True), ("continue", False)):
        assert other.post("/jobs", {"job": job, "action": action}).status == 409
        assert owner.post("/jobs", {"job": job, "action": action}).status == 303
        assert site.cluster.jobs[int(job)].is_paused == is_paused
        assert 'value="continue"' not in other.get(f"/jobs/{job}").html
    form = {"Nodes": "n2", "Reason": "disk"}
    assert other.post("/admin/move-jobs", form).status == 403 and not site.cluster.nodes["n2"].reason
    assert site.log_in(ADMINISTRATOR).post("/admin/move-jobs", form).status == 303
    assert site.cluster.nodes["n2"].reason == "disk"
