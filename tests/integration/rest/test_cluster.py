"""Tests of changing nodes, reservations and accounts over REST, and of matching `--json` output."""

import json
import re

import pytest
import yaml

from flurm.client.errors import CommandError
from flurm.client.sacct import command as sacct
from flurm.client.sacctmgr import command as sacctmgr
from flurm.client.scontrol import command as scontrol
from flurm.client.sinfo import command as sinfo
from flurm.client.squeue import command as squeue
from flurm.client.sshare import command as sshare
from flurm.rest import operations, versions
from tests.support.rest.http_client import RestClient
from tests.support.rest.server import OTHER, SLURM, SLURMDB, USER, RestServer
from tests.support.waiting import wait_until

RESERVATION = {"users": [USER], "node_list": ["n1"], "start_time": "now+1day", "duration": 60, "flags": ["MAINT"]}


def assert_ok(response) -> dict:
    """Assert that a response succeeded without errors, and return its JSON body."""
    assert (response.status, response.json["errors"]) == (200, []), response.text
    return response.json


@pytest.fixture(scope="module")
def job_id(server):
    """Return the ID of a held job that is already in the accounting history."""
    submitted = server.submit(name="listed", hold=True)
    wait_until(lambda: server.client().request("GET", f"{SLURMDB}/job/{submitted}").json["jobs"], 120)
    return submitted


@pytest.mark.parametrize("version", versions.BY_NAME)
def test_every_listing_matches_openapi_schema(server, job_id, version):
    spec = RestClient(server.config.http_port).request("GET", "/openapi/v3").json
    for path, methods in spec["paths"].items():
        if version in path and "get" in methods and not re.search("{|reconfigure", path):
            schema = methods["get"]["responses"]["200"]["content"]["application/json"]["schema"]
            assert list(schema_violations(assert_ok(server.client().request("GET", path)), schema, spec, path)) == []


def schema_violations(value, schema, spec, path):
    """Yield (path, value) for each part of `value` that does not match the schema."""
    while "$ref" in schema:
        schema = spec["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    python_types = {"object": dict, "array": list, "string": str, "integer": int, "number": float, "boolean": bool}
    if value is None and schema.get("nullable"):
        return
    if type(value) is not python_types[schema["type"]] or value not in schema.get("enum", [value]):
        yield path, value
    elif isinstance(value, dict):
        for key, item in value.items():
            yield from schema_violations(item, schema["properties"][key], spec, f"{path}.{key}")
    elif isinstance(value, list):
        for item in value:
            yield from schema_violations(item, schema["items"], spec, path)


def test_operation_ids_are_unique():
    names = [
        (area, operation.name) for area, area_operations in operations.AREAS.items() for operation in area_operations
    ]
    assert len(set(names)) == len(names)


def test_a_node_is_drained_and_resumed(server):
    send = server.client().request
    assert_ok(send("POST", f"{SLURM}/node/n2", {"state": ["DRAIN"], "reason": "fan", "comment": "ordered"}))
    (node,) = assert_ok(send("GET", f"{SLURM}/node/n2"))["nodes"]
    assert ("DRAIN" in node["state"], node["comment"], node["partitions"]) == (True, "ordered", ["debug", "secret"])
    assert_ok(send("POST", f"{SLURM}/nodes", {"name": ["n2"], "state": ["RESUME"]}))
    assert "DRAIN" not in assert_ok(send("GET", f"{SLURM}/node/n2"))["nodes"][0]["state"]


def test_nodes_can_be_added_and_removed_and_reconfigure_restores_partition(tmp_path):
    with RestServer.running(tmp_path, '[flurm.slurm]\nMaxNodeCount = "9"\n') as server:
        send = server.client().request
        assert_ok(send("POST", f"{SLURM}/new/node", {"node_conf": "NodeName=n9 CPUs=3 State=FUTURE\n"}))
        assert assert_ok(send("GET", f"{SLURM}/node/n9?flags=FUTURE"))["nodes"][0]["cpus"] == 3
        assert_ok(send("DELETE", f"{SLURM}/node/n9"))
        assert_ok(send("DELETE", f"{SLURM}/partition/secret"))
        assert [send("GET", f"{SLURM}/{path}?flags=FUTURE").status for path in ("node/n9", "partition/secret")] == [
            404
        ] * 2
        assert_ok(send("GET", f"{SLURM}/reconfigure"))
        wait_until(lambda: send("GET", f"{SLURM}/partition/secret").status == 200, 120)
        assert send("GET", f"{SLURM}/nodes?update_time=4000000000").status == 304


@pytest.mark.parametrize(
    ("line", "message"),
    [("NodeName=n9 GresConf=name=gpu", "GresConf"), ("NodeName=n9 CPUs=x", "CPUs"), ("", "NodeName=")],
)
def test_invalid_node_line_error_gives_reason(server, line, message):
    response = server.client().request("POST", f"{SLURM}/new/node", {"node_conf": line})
    assert (response.status, message in response.json["errors"][0]["description"]) == (422, True), response.text


def test_partition_can_be_created_and_updated_from_get_response(server):
    send, path = server.client().request, f"{SLURM}/partition/made"
    created = {
        "name": "made",
        "nodes": {"configured": "n1"},
        "flags": ["LLN"],
        "partition": {"oversubscribe": "FORCE:3"},
    }
    assert_ok(
        send("POST", f"{SLURM}/partitions", {"partitions": [created | {"maximums": {"partition_memory_per_cpu": 20}}]})
    )
    document = assert_ok(send("GET", path))
    (partition,) = document["partitions"]
    assert (partition["flags"], partition["partition"]["oversubscribe"], partition["nodes"]["total"]) == (
        ["LLN"],
        "FORCE:3",
        1,
    )
    partition["maximums"]["time"] = {"set": True, "infinite": False, "number": 9}
    assert assert_ok(send("POST", f"{SLURM}/partitions", document))["warnings"] == []
    assert assert_ok(send("GET", path))["partitions"] == [partition]
    for invalid in (
        {},
        {"name": "a,b"},
        {"name": "made", "partition": {"exclusive": "x"}},
        {"name": "no", "nodes": {"configured": "x"}},
    ):
        assert send("POST", f"{SLURM}/partitions", {"partitions": [invalid]}).status == 422
    assert_ok(send("DELETE", path))


def test_conf_endpoints_return_configuration(server):
    send = server.client(USER).request
    assert assert_ok(send("GET", f"{SLURM}/conf"))["slurm_conf"]["SlurmctldPort"] == server.config.slurmctld_port
    assert "slurm_conf" not in assert_ok(send("GET", f"{SLURM}/conf?update_time=4000000000"))
    assert assert_ok(send("GET", f"{SLURMDB}/conf"))["slurmdbd_conf"]["PurgeJobAfter"]["set"] is False


def test_job_record_update_needs_ownership_and_explicit_selection(server, job_id):
    path, change = f"{SLURMDB}/job/{job_id}", {"comment": {"job": "good"}, "derived_exit_code": {"return_code": 3}}
    assert server.client(OTHER).request("POST", path, change).json["errors"][0]["error"] == "Access/permission denied"
    assert server.client().request("POST", f"{SLURMDB}/jobs", {"job_rec": change}).status == 422
    assert server.client().request("POST", f"{SLURMDB}/job/4711000", change).status == 304
    assert assert_ok(server.client(USER).request("POST", path, change))["results"][0].startswith(
        f"{job_id} submitted at"
    )
    assert_ok(
        server.client().request("POST", f"{SLURMDB}/jobs", {"job_id_list": [job_id], "job_rec": {"extra": "more"}})
    )
    job = wait_until(
        lambda: next((e for e in assert_ok(server.client().request("GET", path))["jobs"] if e["extra"]), None), 120
    )
    assert (job["comment"]["job"], job["derived_exit_code"]["return_code"]["number"]) == ("good", 3)


def test_job_resources_require_ownership_and_running_job(server, job_id):
    errors = [
        server.client(user).request("GET", f"{SLURM}/resources/{job_id}").json["errors"][0] for user in (USER, OTHER)
    ]
    assert [error["error"] for error in errors] == ["Job is not running", "Invalid user id"]


def test_clusters_and_tres_can_be_added(server):
    send = server.client().request
    assert_ok(send("POST", f"{SLURMDB}/tres", {"TRES": [{"type": "license", "name": "cad"}]}))
    assert "cad" in [item["name"] for item in assert_ok(send("GET", f"{SLURMDB}/tres"))["TRES"]]
    assert_ok(send("POST", f"{SLURMDB}/clusters", {"clusters": [{"name": "far"}]}))
    assert assert_ok(send("DELETE", f"{SLURMDB}/cluster/far"))["deleted_clusters"] == ["far"]


def test_reservation_can_be_created_updated_and_deleted(server):
    send = server.client().request
    name = assert_ok(send("POST", f"{SLURM}/reservation", RESERVATION))["reservations"][0]["name"]
    assert_ok(send("POST", f"{SLURM}/reservations", {"reservations": [{"name": name, "users": [OTHER]}]}))
    (reservation,) = assert_ok(send("GET", f"{SLURM}/reservation/{name}"))["reservations"]
    assert (reservation["users"], reservation["end_time"]["number"] - reservation["start_time"]["number"]) == (
        OTHER,
        3600,
    )
    assert_ok(send("DELETE", f"{SLURM}/reservation/{name}"))
    assert send("GET", f"{SLURM}/reservation/{name}").status == 404


def test_a_reservation_that_would_never_start_is_refused(server):
    response = server.client().request("POST", f"{SLURM}/reservation", RESERVATION | {"start_time": {"infinite": True}})
    assert response.status == 422


def test_hostlists_are_compressed_and_expanded(server):
    send = server.client(USER).request
    assert assert_ok(send("POST", "/util/v0.0.45/hostlist", {"hostnames": ["a1", "a2"]}))["hostlist"] == "a[1-2]"
    assert assert_ok(send("POST", "/util/v0.0.45/hostnames", {"hostlist": "a[1-2]"}))["hostnames"] == ["a1", "a2"]
    assert send("POST", "/util/v0.0.45/hostnames", {"hostlist": "a[1-999999999]"}).status == 422


def test_association_can_be_added_updated_from_get_response_and_deleted(server):
    send, path = server.client().request, f"{SLURMDB}/association?account=lab&user=bin"
    assert_ok(send("POST", f"{SLURMDB}/qos", {"qos": [{"name": "fast", "priority": 7}]}))
    assert_ok(send("POST", f"{SLURMDB}/accounts_association", {"association_condition": {"accounts": ["lab"]}}))
    added = {"accounts": ["lab"], "users": ["bin"], "association": {"maxjobs": 3, "qoslevel": ["fast"]}}
    assert_ok(send("POST", f"{SLURMDB}/users_association", {"association_condition": added}))
    document = assert_ok(send("GET", path))
    assert (document["associations"][0]["qos"], document["associations"][0]["max"]["jobs"]["active"]["number"]) == (
        ["fast"],
        3,
    )
    document["associations"][0]["max"]["tres"]["total"] = [{"type": "cpu", "name": "", "id": 1, "count": 8}]
    assert assert_ok(send("POST", f"{SLURMDB}/associations", document))["warnings"] == []
    assert assert_ok(send("GET", path))["associations"] == document["associations"]
    for ambiguous in ("associations", "associations?usr=bin&account=lab", "association?account=lab"):
        assert send("DELETE", f"{SLURMDB}/{ambiguous}").status == 422
    for empty in ("user=", "partition=", "parent_account=", "account=lab&user=", "account=lab&id=", "user=bin&qos=,"):
        assert send("DELETE", f"{SLURMDB}/associations?{empty}").status == 422, empty
    assert len(assert_ok(send("DELETE", path))["removed_associations"]) == 1
    assert assert_ok(send("DELETE", f"{SLURMDB}/account/lab"))["removed_accounts"] == ["lab"]


def test_config_post_accepts_cross_references_in_any_order(server):
    send, assoc = server.client().request, {"account": "leaf", "cluster": "test", "user": "sys"}
    registry = {
        "users": [{"name": "sys", "associations": [assoc], "default": {"account": "leaf"}}],
        "accounts": [{"name": "leaf", "coordinators": [{"name": "sys"}]}, {"name": "stem"}],
        "associations": [{"account": "stem"}, {"account": "leaf", "parent_account": "stem"}, assoc | {"qos": ["hi"]}],
        "qos": [{"name": "hi", "preempt": {"list": ["lo"]}}, {"name": "lo"}],
    }
    assert send("POST", f"{SLURMDB}/config", registry | {"wckeys": [{"cluster": "nowhere"}]}).status == 422
    assert assert_ok(send("GET", f"{SLURMDB}/qos/lo"))["qos"] == []
    assert_ok(send("POST", f"{SLURMDB}/config", registry))
    (stored,) = assert_ok(send("GET", f"{SLURMDB}/associations?user=sys"))["associations"]
    assert (stored["qos"], stored["lineage"]) == (["hi"], "/stem/leaf/0-sys/")
    paths = ("qos", "associations?account=stem,leaf", "user/sys?with_assocs=true")
    before = [assert_ok(send("GET", f"{SLURMDB}/{path}")) | {"meta": None} for path in paths]
    assert assert_ok(send("POST", f"{SLURMDB}/config", assert_ok(send("GET", f"{SLURMDB}/config"))))["warnings"] == []
    assert [assert_ok(send("GET", f"{SLURMDB}/{path}")) | {"meta": None} for path in paths] == before


def test_config_post_tolerates_unnamed_wckeys_from_slurmdbd(server):
    registry = {"users": [{"name": "keyless"}], "wckeys": [{"name": "", "user": "keyless"}]}
    assert len(assert_ok(server.client().request("POST", f"{SLURMDB}/config", registry))["warnings"]) == 1
    assert assert_ok(server.client().request("GET", f"{SLURMDB}/user/keyless"))["users"]


def test_new_user_gets_default_wckey(server):
    body = {"association_condition": {"accounts": ["root"], "users": ["keyed"]}, "user": {"defaultwckey": "k"}}
    assert_ok(server.client().request("POST", f"{SLURMDB}/users_association", body))
    assert (
        assert_ok(server.client().request("GET", f"{SLURMDB}/user/keyed?with_wckeys"))["users"][0]["default"]["wckey"]
        == "k"
    )


def test_filter_in_body_acts_like_query_filter(server):
    send = server.client().request
    assert_ok(
        send("POST", f"{SLURMDB}/accounts_association", {"association_condition": {"accounts": ["left", "right"]}})
    )
    condition = {"accounts": ["root", "left", "right"], "users": ["both"]}
    assert_ok(send("POST", f"{SLURMDB}/users_association", {"association_condition": condition}))
    assert_ok(send("DELETE", f"{SLURMDB}/associations?user=both", {"account": "right", "only_defaults": False}))
    assocs = assert_ok(send("GET", f"{SLURMDB}/associations", {"user": ["both"]}))["associations"]
    assert sorted(item["account"] for item in assocs) == ["left", "root"]


@pytest.mark.parametrize(("flag", "parent"), [("without_parent_info", ""), ("without_parent_limits", "root")])
def test_associations_can_be_listed_without_inherited_values(server, flag, parent):
    send = server.client().request
    assert_ok(send("POST", f"{SLURMDB}/accounts_association", {"association_condition": {"accounts": ["heir"]}}))
    assoc = assert_ok(send("GET", f"{SLURMDB}/associations?account=heir&{flag}"))["associations"][0]
    assert (assoc["qos"], assoc["parent_account"]) == ([], parent)


def test_partly_invalid_account_change_changes_nothing(server):
    invalid = {"name": "second", "associations": [{"cluster": "nowhere"}]}
    assert (
        server.client().request("POST", f"{SLURMDB}/accounts", {"accounts": [{"name": "first"}, invalid]}).status == 422
    )
    assert assert_ok(server.client().request("GET", f"{SLURMDB}/account/first"))["accounts"] == []


@pytest.mark.parametrize(
    ("command", "args", "path", "key", "field"),
    [
        (squeue, "--json=v0.0.41 -n listed", "/slurm/v0.0.41/job/{job}", "jobs", "name"),
        (squeue, "--yaml=latest -j {job}", SLURM + "/job/{job}", "jobs", "job_id"),
        (scontrol, "--json show job {job}", SLURM + "/job/{job}", "jobs", "job_id"),
        (scontrol, "show nodes --yaml", SLURM + "/nodes", "nodes", "name"),
        (scontrol, "--json=v0.0.40 show partition=secret", "/slurm/v0.0.40/partition/secret", "partitions", "name"),
        (scontrol, "--json ping", SLURM + "/ping", "pings", "hostname"),
        (sacct, "--json -j {job}", SLURMDB + "/job/{job}", "jobs", "name"),
        (sacctmgr, "--json list qos", SLURMDB + "/qos", "qos", "limits"),
    ],
    ids=lambda value: value if isinstance(value, str) and " " in value else "",
)
def test_json_and_yaml_output_matches_rest_response(server, job_id, command, args, path, key, field):
    printed = (yaml.safe_load if "yaml" in args else json.loads)(server.run_command(command, args.format(job=job_id)))[
        key
    ]
    expected = assert_ok(server.client().request("GET", path.format(job=job_id)))[key]
    assert [(list(item), item[field]) for item in printed] == [(list(item), item[field]) for item in expected] != []


@pytest.mark.parametrize("version", versions.BY_NAME)
def test_sinfo_json_has_a_line_with_each_partition(server, version):
    lines = json.loads(server.run_command(sinfo, f"--json={version} -N"))["sinfo"]
    partitions = assert_ok(server.client().request("GET", f"/slurm/{version}/partitions"))["partitions"]
    limits = {partition["name"]: partition["maximums"]["time"] for partition in partitions}
    assert lines and all(line["partition"]["maximums"]["time"] == limits[line["partition"]["name"]] for line in lines)
    assert all(line["nodes"]["total"] == len(line["nodes"]["nodes"]) == 1 for line in lines)


def test_sshare_prints_json_and_unsupported_requests_are_explained(server):
    assert json.loads(server.run_command(sshare, "--json"))["shares"]["shares"][0]["name"] == "root"
    with pytest.raises(CommandError, match=r"version v9; valid versions are v0\.0\.40"):
        server.run_command(sshare, "--json=v9")
    with pytest.raises(CommandError, match="only for ping"):
        server.run_command(scontrol, "--json show topology")
    with pytest.raises(CommandError, match=r"v0\.0\.45 or newer"):
        server.run_command(scontrol, "--json=v0.0.44 show config")


@pytest.mark.parametrize("entity", ["job", "node", "partition", "reservation"])
def test_scontrol_json_is_empty_for_unknown_name(server, entity):
    document = json.loads(server.run_command(scontrol, f"--json show {entity} 99999"))
    assert document[f"{entity}s"] == document["errors"] == []


def test_squeue_json_fails_for_one_unknown_job_but_not_several(server):
    assert json.loads(server.run_command(squeue, "--json=latest -j 99998,99999"))["jobs"] == []
    with pytest.raises(CommandError, match="Invalid job id specified"):
        server.run_command(squeue, "--json=latest -j 99999")


def test_new_partition_defaults_to_one_minimum_node(server):
    send = server.client().request
    assert_ok(send("POST", f"{SLURM}/partitions", {"partitions": [{"name": "least"}]}))
    (partition,) = assert_ok(send("GET", f"{SLURM}/partition/least"))["partitions"]
    assert_ok(send("DELETE", f"{SLURM}/partition/least"))
    assert partition["minimums"]["nodes"] == 1


@pytest.mark.parametrize(
    ("key", "field"), [("accounts", "description"), ("accounts", "organization"), ("qos", "description")]
)
def test_empty_string_clears_field_and_missing_key_keeps_it(server, key, field):
    send = server.client().request
    for change, text in (({field: "some"}, "some"), ({}, "some"), ({field: ""}, "")):
        assert_ok(send("POST", f"{SLURMDB}/{key}", {key: [{"name": "blank"} | change]}))
        assert [item[field] for item in assert_ok(send("GET", f"{SLURMDB}/{key}"))[key] if item["name"] == "blank"] == [
            text
        ]


def test_with_coords_controls_coordinator_listing(server):
    send = server.client().request
    user = {"name": "chief", "coordinators": [{"name": "ruled"}]}
    assert_ok(send("POST", f"{SLURMDB}/config", {"accounts": [{"name": "ruled"}], "users": [user]}))
    users = [
        assert_ok(send("GET", f"{SLURMDB}/user/chief?with_coords={flag}"))["users"][0] for flag in ("true", "false")
    ]
    assert [len(item["coordinators"]) for item in users] == [1, 0]


def test_mismatched_qos_id_gives_warning(server):
    def warning_sources(**qos) -> list[str]:
        response = assert_ok(server.client().request("POST", f"{SLURMDB}/qos", {"qos": [qos]}))
        return [warning["source"] for warning in response["warnings"]]

    assert [
        warning_sources(name="own", id=77),
        warning_sources(name="own", id=1),
        warning_sources(name="normal", id=1),
    ] == [["id"], ["id"], []]
    assert "no QOS with the id 78" in server.client().request("POST", f"{SLURMDB}/qos", {"qos": [{"id": 78}]}).text


@pytest.mark.parametrize("kind", [{"type": "foo", "name": "x"}, {"type": "gres"}, {"type": "cpu", "name": "x"}])
@pytest.mark.parametrize(("path", "key"), [("tres", "TRES"), ("config", "tres")])
def test_invalid_tres_rejects_whole_request(server, path, key, kind):
    response = server.client().request(
        "POST", f"{SLURMDB}/{path}", {key: [{"type": "license", "name": "beside"}, kind]}
    )
    assert response.status == 422
    assert "beside" not in server.client().request("GET", f"{SLURMDB}/tres").text


@pytest.mark.parametrize("path", [f"{SLURM}/jobs/requeue", "/util/v0.0.45/hostlist", "/util/v0.0.45/hostnames"])
def test_empty_request_body_is_rejected(server, path):
    assert server.client().request("POST", path, {}).status == 422


def test_ignored_fields_give_warnings(server):
    send, job = server.client().request, server.submit(hold=True)
    responses = {
        "power_flags": send("POST", f"/slurm/v0.0.40/job/{job}", {"power_flags": ["EQUAL_POWER"], "comment": "c"}),
        "instances": send(
            "POST", "/slurmdb/v0.0.44/config", {"instances": [{"extra": "e"}], "qos": [{"name": "normal"}]}
        ),
    }
    assert [warning["source"] for response in responses.values() for warning in assert_ok(response)["warnings"]] == [
        *responses
    ]


def test_verbose_cancel_lists_signalled_jobs(server):
    send, (first, second, third) = server.client().request, (server.submit(hold=True) for _ in range(3))
    (status,) = assert_ok(send("DELETE", f"{SLURM}/jobs", {"jobs": [first], "flags": ["VERBOSE"]}))["status"]
    assert (status["step_id"], status["error"]["code"], status["error"]["message"]) == (str(first), 0, "")
    assert assert_ok(send("DELETE", f"{SLURM}/jobs", {"jobs": [second]}))["status"] == []
    assert_ok(send("DELETE", f"/slurm/v0.0.40/job/{third}?flags=VERBOSE"))
