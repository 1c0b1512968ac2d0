"""Tests of the job life cycle over REST, and of who may see and change jobs."""

import pwd
import sys
from pathlib import Path

import pytest
import yaml

from flurm.config.discovery import CONTROL_SOCKET, REST_SOCKET
from flurm.rest import versions
from protocol.errno import Errno
from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.support.controller.in_process import running_controller
from tests.support.controller.three_controllers import ThreeControllers
from tests.support.rest import http_client
from tests.support.rest.http_client import RestClient
from tests.support.rest.server import OTHER, OWNER, SCRIPT, SLURM, SLURMDB, USER, RestServer, submit_body
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

FORM = {"Content-Type": "application/x-www-form-urlencoded"}


def number(value: int) -> dict:
    """Return `value` in slurmrestd's optional-number format."""
    return {"set": True, "infinite": False, "number": value}


def test_job_submitted_on_user_socket_without_token_reaches_history(tmp_path):
    with running_controller(tmp_path, embedded_node=True) as application:
        client = RestClient(Path(application.config.state_dir, REST_SOCKET))
        wait_until(client.address.exists, 120)
        job = submit_body(current_working_directory=str(tmp_path), name="hello", tasks=1, standard_output="%x.out")
        job["script"] = "#!/bin/sh\necho $SLURM_JOB_NAME $SLURM_NTASKS; exit 3\n"
        job_id = client.request("POST", f"{SLURM}/job/submit", job).json["job_id"]

        def failed_records():
            records = client.request("GET", f"{SLURMDB}/job/{job_id}").json["jobs"]
            return [item for item in records if item["state"]["current"] == ["FAILED"]]

        (record,) = wait_until(failed_records, 120)
        assert (record["user"], record["exit_code"]["return_code"]) == (OWNER, number(3))
        assert Path(record["stdout_expanded"]).read_text() == "hello 1\n"


@pytest.mark.parametrize("version", versions.BY_NAME)
def test_a_job_is_submitted_changed_released_and_cancelled(server, version):
    client, base = server.client(USER), f"/slurm/{version}"
    job_id = client.request("POST", f"{base}/job/submit", submit_body(hold=True, time_limit=number(9))).json["job_id"]
    assert (server.job(job_id)["user_name"], server.job(job_id)["hold"]) == (USER, True)
    assert client.request("POST", f"{base}/job/{job_id}", {"name": "other", "time_limit": 5}).status == 200
    assert client.request("POST", f"{base}/job/{job_id}", {"hold": False}).status == 200
    (job,) = client.request("GET", f"{base}/job/{job_id}").json["jobs"]
    assert (job["name"], job["time_limit"], job["hold"]) == ("other", number(5), False)
    assert client.request("DELETE", f"{base}/job/{job_id}").status == 200
    assert server.job(job_id)["job_state"] == ["CANCELLED"]


def test_block_options_are_stored_and_the_segment_size_is_fixed(server):
    client, base, flags = server.client(USER), "/slurm/v0.0.44", ["SPREAD_SEGMENTS", "CONSOLIDATE_SEGMENTS"]
    body = submit_body(hold=True, segment_size=number(2), flags=flags, shared=["topo"])
    job_id = client.request("POST", f"{base}/job/submit", body).json["job_id"]
    assert client.request("POST", f"{base}/job/{job_id}", {"segment_size": number(4)}).status != 200
    (job,) = client.request("GET", f"{base}/job/{job_id}").json["jobs"]
    assert (job["segment_size"], job["shared"]) == (2, ["topo"]) and {*flags} <= {*job["flags"]}
    client.request("DELETE", f"{base}/job/{job_id}")


def test_user_cannot_update_cancel_or_submit_for_another_user(server):
    job_id, client = server.submit(name="mine"), server.client(OTHER)
    assert client.request("POST", f"{SLURM}/job/{job_id}", {"name": "renamed"}).status == 422
    (status,) = client.request("DELETE", f"{SLURM}/job/{job_id}").json["status"]
    assert status["error"]["code"] == Errno.ESLURM_ACCESS_DENIED
    assert client.request("DELETE", f"/slurm/v0.0.40/job/{job_id}").status == 422
    assert client.request("GET", f"{SLURM}/job/{job_id}/requeue").status == 422
    assert client.request("POST", f"{SLURM}/job/submit", submit_body(user_id=USER)).status == 422
    assert (server.job(job_id)["name"], server.job(job_id)["job_state"]) == ("mine", ["PENDING"])


def test_bulk_cancel_requires_valid_filter_and_hits_only_matches(server):
    matching, unrelated = server.submit(OTHER), server.submit(USER)
    for invalid in ({}, {"jobs": []}, {"jobs": [""]}, {"user": OTHER}, {"job_state": ["PENDING"], "partiton": "x"}):
        assert server.client().request("DELETE", f"{SLURM}/jobs", invalid).status == 422, invalid
    assert server.job(matching)["job_state"] == ["PENDING"]
    assert server.client().request("DELETE", f"{SLURM}/jobs", {"user_id": OTHER}).status == 200
    assert [server.job(job_id)["job_state"] for job_id in (matching, unrelated)] == [["CANCELLED"], ["PENDING"]]


def test_array_tasks_are_addressed_individually(server):
    job_id = server.submit(array="1-3")
    assert server.job(f"{job_id}_2")["array_task_string"] == "1-3"
    assert server.client().request("GET", f"{SLURM}/job/{job_id}_4").status == 404
    states = server.client().request("GET", f"{SLURM}/jobs/state?job_id={job_id}").json["jobs"]
    assert states == [{"job_id": f"{job_id}_{task}", "state": ["PENDING"]} for task in (1, 2, 3)]


def test_state_of_single_hetjob_component_is_returned(server):
    body = {"script": SCRIPT, "jobs": [submit_body()["job"]] * 2}
    job_id = server.client(USER).request("POST", f"{SLURM}/job/submit", body).json["job_id"]
    states = server.client().request("GET", f"{SLURM}/jobs/state?job_id={job_id}%2B1").json["jobs"]
    assert [item["job_id"] for item in states] == [str(job_id + 1)]


@pytest.mark.parametrize(("body", "headers"), [({"signal": "USR1"}, {}), (b"signal=USR1", FORM)], ids=["JSON", "form"])
def test_delete_with_signal_in_body_does_not_cancel(server, body, headers):
    job_id = server.submit()
    assert server.client(USER).request("DELETE", f"{SLURM}/job/{job_id}", body, headers).status == 200
    assert server.job(job_id)["job_state"] == ["PENDING"]


@pytest.mark.parametrize(
    "body", [{"singal": "USR1"}, {"signal": None}, {"signal": {}}, {"flags": ""}, ["USR1"]], ids=str
)
def test_invalid_delete_body_cancels_nothing(server, body):
    job_id = server.submit()
    assert server.client(USER).request("DELETE", f"{SLURM}/job/{job_id}?flags=FULL_JOB", body).status == 422
    assert server.job(job_id)["job_state"] == ["PENDING"]


@pytest.mark.parametrize(
    ("body", "headers", "comment"),
    [
        (b"nice=5&comment=a+%26+%C3%A9\n", FORM, "a & é"),
        (b'{"comment": "a=b"}', FORM, "a=b"),
        (b"!!str comment: !!str null", {"Content-Type": "application/yaml"}, "null"),
    ],
)
def test_update_accepts_form_mislabelled_json_and_tagged_yaml(server, body, headers, comment):
    job_id = server.submit()
    assert server.client(USER).request("POST", f"{SLURM}/job/{job_id}", body, headers).status == 200
    assert server.job(job_id)["comment"] == comment


@pytest.mark.parametrize(
    ("count", "nodes", "tasks"), [({}, 2, 6), ({"nodes": "1"}, 1, 3), ({"maximum_nodes": 1}, 1, 3)], ids=str
)
def test_node_count_defaults_to_number_of_required_nodes(server, count, nodes, tasks):
    job = server.job(server.submit(hold=True, required_nodes=["n1", "n2"], tasks_per_node=3, **count))
    assert (job["node_count"], job["tasks"]) == (number(nodes), number(tasks))


def test_allocate_warns_that_script_is_ignored(server):
    response = server.client(USER).request("POST", f"{SLURM}/job/allocate", {"job": submit_body(script=SCRIPT)["job"]})
    assert [warning["source"] for warning in response.json["warnings"]] == ["script"]


def test_hidden_partition_visibility_matches_sinfo_and_squeue(server):
    job_id = server.submit(OTHER, partition="secret")

    def visibility(user, query=""):
        """Return whether `user` sees (the hidden partition, its job)."""
        partitions, jobs = (
            server.client(user).request("GET", f"{SLURM}/{k}{query}").json[k] for k in ("partitions", "jobs")
        )
        return "secret" in [item["name"] for item in partitions], job_id in [item["job_id"] for item in jobs]

    assert (visibility(USER), visibility(USER, "?flags=ALL"), visibility(OWNER)) == (
        (False, False),
        (True, True),
        (True, True),
    )


def test_user_text_is_escaped_in_json_and_yaml(server):
    name = '"},<script>é\\ \n- !!python/object: x'
    job_id = server.submit(comment=name)
    as_json = server.client().request("GET", f"{SLURM}/job/{job_id}")
    as_yaml = server.client().request("GET", f"{SLURM}/job/{job_id}", headers={"Accept": "application/yaml"})
    assert as_json.json["jobs"][0]["comment"] == yaml.safe_load(as_yaml.text)["jobs"][0]["comment"] == name
    assert as_json.headers["Content-Type"] == "application/json"
    assert as_json.headers["X-Content-Type-Options"] == "nosniff"


def test_stored_script_is_visible_only_to_owner_and_operators(tmp_path):
    with RestServer.running(tmp_path, '[flurm.slurm]\nAccountingStoreFlags = "job_script"\n') as server:
        path = f"{SLURMDB}/jobs?step={server.submit(USER)}&show_batch_script"

        def scripts(user):
            return [job["script"] for job in server.client(user).request("GET", path).json["jobs"] if job["script"]]

        assert wait_until(lambda: scripts(USER), 120) == scripts(OWNER) == [SCRIPT]
        assert scripts(OTHER) == []


def test_private_data_applies_to_queue_and_history(tmp_path):
    with RestServer.running(tmp_path, '[flurm.slurm]\nPrivateData = "jobs,nodes"\n') as server:
        job_id = server.submit(USER)

        def can_see(user, base):
            return bool(server.client(user).request("GET", f"{base}/job/{job_id}").json["jobs"])

        wait_until(lambda: can_see(USER, SLURMDB), 120)
        assert [can_see(USER, SLURM), can_see(OTHER, SLURM), can_see(OTHER, SLURMDB)] == [True, False, False]
        assert server.client(OTHER).request("GET", f"{SLURM}/jobs?flags=ALL").json["jobs"] == []
        assert server.client(OTHER).request("GET", f"{SLURM}/nodes").json["nodes"] == []


def test_allocate_and_requeue_endpoints(server):
    client = server.client(USER)
    job_id = client.request("POST", f"{SLURM}/job/allocate", {"job": {"name": "room", "hold": True}}).json["job_id"]
    assert (server.job(job_id)["name"], server.job(job_id)["batch_flag"]) == ("room", False)
    first, second = server.submit(), server.submit()
    client.request("DELETE", f"{SLURM}/jobs", {"jobs": [first, second]})
    assert client.request("GET", f"{SLURM}/job/{first}/requeue?Hold=true").status == 200
    assert client.request("POST", f"{SLURM}/jobs/requeue", {"jobs": [second]}).status == 200
    assert [(server.job(item)["job_state"][0], server.job(item)["hold"]) for item in (first, second)] == [
        ("PENDING", True),
        ("PENDING", False),
    ]


def test_job_submit_plugin_runs_and_cancellation_is_audited(tmp_path):
    (tmp_path / "job_submit.py").write_text("def job_submit(job, partitions, uid):\n    job.comment = f'of {uid}'\n")
    with RestServer.running(tmp_path, 'job_submit_plugins = ["python"]\n') as server:
        job_id, uid = server.submit(USER), pwd.getpwnam(USER).pw_uid
        assert server.job(job_id)["comment"] == f"of {uid}"
        server.client(USER).request("DELETE", f"{SLURM}/job/{job_id}")
        control = RestClient(Path(server.config.state_dir, CONTROL_SOCKET))
        source = f"[line['origin'] for line in accounting.audit(0, {uid}, None, 9)]"
        wait_until(lambda: "127.0.0.1" in control.request("POST", "/control/eval", {"source": source}).text, 120)


@thorough_only
def test_token_is_valid_on_follower_which_forwards_changes(tmp_path):
    with ThreeControllers(tmp_path) as cluster:
        token = RestServer(cluster.controllers["c3"]).token(USER)
        client = RestClient(cluster.http_port, token, cluster.hosts["c2"])
        job_id = client.request("POST", f"{SLURM}/job/submit", submit_body(hold=True)).json["job_id"]
        assert cluster.controllers["c1"].system.env.published.cluster.jobs[job_id].spec.user_name == USER
        assert client.request("GET", f"{SLURM}/job/{job_id}").json["jobs"][0]["hold"]
        assert [ping["responding"] for ping in client.request("GET", f"{SLURM}/ping").json["pings"]] == [True] * 3
        wait_until(lambda: client.request("GET", f"{SLURMDB}/job/{job_id}").json["jobs"], 120)


@thorough_only
def test_slurmdbd_is_queried_as_the_socket_peer_user():
    if reason := accounting_skip_reason("22.05"):
        pytest.skip(reason)
    with AccountingSandbox(Deployment("slurmdbd", "mariadb", "flurm"), nodes=()) as sandbox:
        sandbox.write("/mnt/http_client.py", Path(http_client.__file__).read_text())
        sandbox.write("/mnt/ask.py", _SOCKET_CLIENT_SCRIPT)

        def status(user, body=""):
            return sandbox.check_output(f"{sys.executable} /mnt/ask.py {SLURMDB}/accounts '{body}'", user).strip()

        lab = '{"accounts": [{"name": "lab", "description": "d", "organization": "o"}]}'
        assert [status("alice"), status("alice", lab)] == ["200", "422"]
        assert "lab" not in sandbox.check_output("sacctmgr -n list accounts")
        assert status("root", lab) == "200"
        assert "lab" in sandbox.check_output("sacctmgr -n list accounts")


_SOCKET_CLIENT_SCRIPT = f"""
import sys
from pathlib import Path
from http_client import RestClient
path, body = sys.argv[1:]
client = RestClient(Path("{CLUSTER_DIR}/flurm/{REST_SOCKET}"))
print(client.request("POST" if body else "GET", path, body.encode()).status)
"""


def test_gres_without_prefix_is_still_requested(server):
    def errors(**fields):
        return (
            server.client(USER).request("POST", f"{SLURM}/job/submit", submit_body(hold=True, **fields)).json["errors"]
        )

    for key in ("tres_per_job", "tres_per_node"):
        assert "generic resource" in errors(**{key: "card:a100:2"})[0]["error"]
    assert errors(tres_per_task="cpu=1", tres_per_node="") == []
