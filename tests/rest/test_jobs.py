"""Jobs from their submission to their end, and who may see and change them."""

from __future__ import annotations

import pwd
import sys
from pathlib import Path

import pytest
import yaml

from flurm.config.nearby import CONTROL_SOCKET, USERS_SOCKET
from flurm.rest import versions
from protocol.errno import Errno
from tests.accounting.office import Cast, Office, why_not
from tests.application.controllers import running, until
from tests.application.three import Three
from tests.rest.doors import Door
from tests.rest.served import OTHER, OWNER, SCRIPT, SLURM, SLURMDB, USER, Served, submission
from tests.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

FORM = {"Content-Type": "application/x-www-form-urlencoded"}


def number(value: int) -> dict:
    return {"set": True, "infinite": False, "number": value}


def test_on_the_users_socket_a_job_runs_without_a_token_and_is_found_in_the_history(tmp_path):
    with running(tmp_path, embedded_node=True) as application:
        door = Door(Path(application.config.state_dir, USERS_SOCKET))
        until(door.where.exists, 120)
        job = submission(current_working_directory=str(tmp_path), name="hello", tasks=1, standard_output="%x.out")
        job["script"] = "#!/bin/sh\necho $SLURM_JOB_NAME $SLURM_NTASKS; exit 3\n"
        job_id = door.ask("POST", f"{SLURM}/job/submit", job).json["job_id"]

        def ended():
            found = door.ask("GET", f"{SLURMDB}/job/{job_id}").json["jobs"]
            return [each for each in found if each["state"]["current"] == ["FAILED"]]

        (past,) = until(ended, 120)
        assert (past["user"], past["exit_code"]["return_code"]) == (OWNER, number(3))
        assert Path(past["stdout_expanded"]).read_text() == "hello 1\n"


@pytest.mark.parametrize("version", versions.BY_NAME)
def test_a_job_is_submitted_changed_released_and_cancelled(served, version):
    door, base = served.door(USER), f"/slurm/{version}"
    job_id = door.ask("POST", f"{base}/job/submit", submission(hold=True, time_limit=number(9))).json["job_id"]
    assert (served.job(job_id)["user_name"], served.job(job_id)["hold"]) == (USER, True)
    assert door.ask("POST", f"{base}/job/{job_id}", {"name": "other", "time_limit": 5}).status == 200
    assert door.ask("POST", f"{base}/job/{job_id}", {"hold": False}).status == 200
    (job,) = door.ask("GET", f"{base}/job/{job_id}").json["jobs"]
    assert (job["name"], job["time_limit"], job["hold"]) == ("other", number(5), False)
    assert door.ask("DELETE", f"{base}/job/{job_id}").status == 200
    assert served.job(job_id)["job_state"] == ["CANCELLED"]


def test_nobody_changes_or_cancels_anothers_job_nor_submits_in_his_name(served):
    job_id, door = served.submit(name="mine"), served.door(OTHER)
    assert door.ask("POST", f"{SLURM}/job/{job_id}", {"name": "his"}).status == 422
    (told,) = door.ask("DELETE", f"{SLURM}/job/{job_id}").json["status"]
    assert told["error"]["code"] == Errno.ESLURM_ACCESS_DENIED
    assert door.ask("DELETE", f"/slurm/v0.0.40/job/{job_id}").status == 422
    assert door.ask("GET", f"{SLURM}/job/{job_id}/requeue").status == 422
    assert door.ask("POST", f"{SLURM}/job/submit", submission(user_id=USER)).status == 422
    assert (served.job(job_id)["name"], served.job(job_id)["job_state"]) == ("mine", ["PENDING"])


def test_a_filter_cancels_what_it_means_and_no_more(served):
    his, others = served.submit(OTHER), served.submit(USER)
    for vague in ({}, {"jobs": []}, {"jobs": [""]}, {"user": OTHER}, {"job_state": ["PENDING"], "partiton": "x"}):
        assert served.door().ask("DELETE", f"{SLURM}/jobs", vague).status == 422, vague
    assert served.job(his)["job_state"] == ["PENDING"]
    assert served.door().ask("DELETE", f"{SLURM}/jobs", {"user_id": OTHER}).status == 200
    assert [served.job(each)["job_state"] for each in (his, others)] == [["CANCELLED"], ["PENDING"]]


def test_tasks_of_an_array_are_named_one_by_one(served):
    job_id = served.submit(array="1-3")
    assert served.job(f"{job_id}_2")["array_task_string"] == "1-3"
    assert served.door().ask("GET", f"{SLURM}/job/{job_id}_4").status == 404
    states = served.door().ask("GET", f"{SLURM}/jobs/state?job_id={job_id}").json["jobs"]
    assert states == [{"job_id": f"{job_id}_{task}", "state": ["PENDING"]} for task in (1, 2, 3)]


def test_the_state_of_one_part_of_a_job_is_told_alone(served):
    body = {"script": SCRIPT, "jobs": [submission()["job"]] * 2}
    job_id = served.door(USER).ask("POST", f"{SLURM}/job/submit", body).json["job_id"]
    states = served.door().ask("GET", f"{SLURM}/jobs/state?job_id={job_id}%2B1").json["jobs"]
    assert [each["job_id"] for each in states] == [str(job_id + 1)]


@pytest.mark.parametrize(("body", "headers"), [({"signal": "USR1"}, {}), (b"signal=USR1", FORM)], ids=["JSON", "form"])
def test_a_signal_that_is_named_in_the_body_does_not_cancel(served, body, headers):
    job_id = served.submit()
    assert served.door(USER).ask("DELETE", f"{SLURM}/job/{job_id}", body, headers).status == 200
    assert served.job(job_id)["job_state"] == ["PENDING"]


@pytest.mark.parametrize(
    "body", [{"singal": "USR1"}, {"signal": None}, {"signal": {}}, {"flags": ""}, ["USR1"]], ids=str
)
def test_a_body_that_is_not_understood_cancels_nothing(served, body):
    job_id = served.submit()
    assert served.door(USER).ask("DELETE", f"{SLURM}/job/{job_id}?flags=FULL_JOB", body).status == 422
    assert served.job(job_id)["job_state"] == ["PENDING"]


@pytest.mark.parametrize(
    ("body", "headers", "comment"),
    [
        (b"nice=5&comment=a+%26+%C3%A9\n", FORM, "a & é"),
        (b'{"comment": "a=b"}', FORM, "a=b"),
        (b"!!str comment: !!str null", {"Content-Type": "application/yaml"}, "null"),
    ],
)
def test_a_change_may_be_a_form_or_json_that_is_called_so_or_yaml_with_tags(served, body, headers, comment):
    job_id = served.submit()
    assert served.door(USER).ask("POST", f"{SLURM}/job/{job_id}", body, headers).status == 200
    assert served.job(job_id)["comment"] == comment


@pytest.mark.parametrize(
    ("count", "nodes", "tasks"), [({}, 2, 6), ({"nodes": "1"}, 1, 3), ({"maximum_nodes": 1}, 1, 3)], ids=str
)
def test_a_job_that_names_nodes_and_no_count_has_its_tasks_on_each(served, count, nodes, tasks):
    job = served.job(served.submit(hold=True, required_nodes=["n1", "n2"], tasks_per_node=3, **count))
    assert (job["node_count"], job["tasks"]) == (number(nodes), number(tasks))


def test_who_allocates_is_told_that_no_script_is_run(served):
    answer = served.door(USER).ask("POST", f"{SLURM}/job/allocate", {"job": submission(script=SCRIPT)["job"]})
    assert [each["source"] for each in answer.json["warnings"]] == ["script"]


def test_a_hidden_partition_and_its_jobs_are_listed_as_by_sinfo_and_squeue(served):
    job_id = served.submit(OTHER, partition="secret")

    def seen(user, query=""):
        partitions, jobs = (served.door(user).ask("GET", f"{SLURM}/{k}{query}").json[k] for k in ("partitions", "jobs"))
        return "secret" in [each["name"] for each in partitions], job_id in [each["job_id"] for each in jobs]

    assert (seen(USER), seen(USER, "?flags=ALL"), seen(OWNER)) == ((False, False), (True, True), (True, True))


def test_what_users_write_stays_text_in_json_and_in_yaml(served):
    name = '"},<script>é\\ \n- !!python/object: x'
    job_id = served.submit(comment=name)
    as_json = served.door().ask("GET", f"{SLURM}/job/{job_id}")
    as_yaml = served.door().ask("GET", f"{SLURM}/job/{job_id}", headers={"Accept": "application/yaml"})
    assert as_json.json["jobs"][0]["comment"] == yaml.safe_load(as_yaml.text)["jobs"][0]["comment"] == name
    assert as_json.headers["Content-Type"] == "application/json"
    assert as_json.headers["X-Content-Type-Options"] == "nosniff"


def test_a_script_in_the_history_is_shown_to_its_owner_and_to_operators_alone(tmp_path):
    with Served.running(tmp_path, '[flurm.slurm]\nAccountingStoreFlags = "job_script"\n') as served:
        path = f"{SLURMDB}/jobs?step={served.submit(USER)}&show_batch_script"

        def scripts(user):
            return [job["script"] for job in served.door(user).ask("GET", path).json["jobs"] if job["script"]]

        assert until(lambda: scripts(USER), 120) == scripts(OWNER) == [SCRIPT]
        assert scripts(OTHER) == []


def test_private_data_holds_for_the_queue_and_for_the_history(tmp_path):
    with Served.running(tmp_path, '[flurm.slurm]\nPrivateData = "jobs,nodes"\n') as served:
        job_id = served.submit(USER)

        def sees(user, base):
            return bool(served.door(user).ask("GET", f"{base}/job/{job_id}").json["jobs"])

        until(lambda: sees(USER, SLURMDB), 120)
        assert [sees(USER, SLURM), sees(OTHER, SLURM), sees(OTHER, SLURMDB)] == [True, False, False]
        assert served.door(OTHER).ask("GET", f"{SLURM}/jobs?flags=ALL").json["jobs"] == []
        assert served.door(OTHER).ask("GET", f"{SLURM}/nodes").json["nodes"] == []


def test_resources_are_asked_for_without_a_script_and_a_job_is_requeued(served):
    door = served.door(USER)
    job_id = door.ask("POST", f"{SLURM}/job/allocate", {"job": {"name": "room", "hold": True}}).json["job_id"]
    assert (served.job(job_id)["name"], served.job(job_id)["batch_flag"]) == ("room", False)
    first, second = served.submit(), served.submit()
    door.ask("DELETE", f"{SLURM}/jobs", {"jobs": [first, second]})
    assert door.ask("GET", f"{SLURM}/job/{first}/requeue?Hold=true").status == 200
    assert door.ask("POST", f"{SLURM}/jobs/requeue", {"jobs": [second]}).status == 200
    assert [(served.job(each)["job_state"][0], served.job(each)["hold"]) for each in (first, second)] == [
        ("PENDING", True),
        ("PENDING", False),
    ]


def test_a_job_submit_plugin_has_its_say_and_the_audit_trail_knows_who_cancelled(tmp_path):
    (tmp_path / "job_submit.py").write_text("def job_submit(job, partitions, uid):\n    job.comment = f'of {uid}'\n")
    with Served.running(tmp_path, 'job_submit_plugins = ["python"]\n') as served:
        job_id, uid = served.submit(USER), pwd.getpwnam(USER).pw_uid
        assert served.job(job_id)["comment"] == f"of {uid}"
        served.door(USER).ask("DELETE", f"{SLURM}/job/{job_id}")
        control = Door(Path(served.config.state_dir, CONTROL_SOCKET))
        source = f"[line['origin'] for line in accounting.audit(0, {uid}, None, 9)]"
        until(lambda: "127.0.0.1" in control.ask("POST", "/control/eval", {"source": source}).text, 120)


@thorough_only
def test_a_token_of_one_controller_holds_at_another_which_passes_changes_on(tmp_path):
    with Three(tmp_path) as cluster:
        token = Served(cluster.controllers["c3"]).token(USER)
        door = Door(cluster.http_port, token, cluster.hosts["c2"])
        job_id = door.ask("POST", f"{SLURM}/job/submit", submission(hold=True)).json["job_id"]
        assert cluster.controllers["c1"].system.env.published.cluster.jobs[job_id].spec.user_name == USER
        assert door.ask("GET", f"{SLURM}/job/{job_id}").json["jobs"][0]["hold"]
        assert [each["responding"] for each in door.ask("GET", f"{SLURM}/ping").json["pings"]] == [True] * 3
        until(lambda: door.ask("GET", f"{SLURMDB}/job/{job_id}").json["jobs"], 120)


@thorough_only
def test_a_daemon_that_keeps_the_accounts_is_asked_as_the_user_whom_the_kernel_names():
    if reason := why_not("22.05"):
        pytest.skip(reason)
    with Office(Cast("slurmdbd", "mariadb", "flurm"), nodes=()) as office:
        office.write("/mnt/doors.py", Path(__file__).with_name("doors.py").read_text())
        office.write("/mnt/ask.py", _ON_THE_SOCKET)

        def status(user, body=""):
            return office.does(f"{sys.executable} /mnt/ask.py {SLURMDB}/accounts '{body}'", user).strip()

        lab = '{"accounts": [{"name": "lab", "description": "d", "organization": "o"}]}'
        assert [status("alice"), status("alice", lab)] == ["200", "422"]
        assert "lab" not in office.does("sacctmgr -n list accounts")
        assert status("root", lab) == "200"
        assert "lab" in office.does("sacctmgr -n list accounts")


_ON_THE_SOCKET = f"""
import sys
from pathlib import Path
from doors import Door
path, body = sys.argv[1:]
print(Door(Path("{CLUSTER_DIR}/flurm/{USERS_SOCKET}")).ask("POST" if body else "GET", path, body.encode()).status)
"""


def test_a_generic_resource_without_its_prefix_is_asked_for_all_the_same(served):
    def errors(**asked):
        return served.door(USER).ask("POST", f"{SLURM}/job/submit", submission(hold=True, **asked)).json["errors"]

    for key in ("tres_per_job", "tres_per_node"):
        assert "generic resource" in errors(**{key: "card:a100:2"})[0]["error"]
    assert errors(tres_per_task="cpu=1", tres_per_node="") == []
