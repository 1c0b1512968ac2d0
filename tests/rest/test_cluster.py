"""Nodes, reservations and accounts are changed and read back; `--json` prints what REST answers."""

from __future__ import annotations

import json
import re

import pytest
import yaml

from flurm.client.errors import CommandError
from flurm.client.sacct import command as sacct
from flurm.client.sacctmgr import command as sacctmgr
from flurm.client.scontrol import command as scontrol
from flurm.client.squeue import command as squeue
from flurm.client.sshare import command as sshare
from flurm.rest import operations, versions
from tests.application.controllers import until
from tests.rest.doors import Door
from tests.rest.served import OTHER, SLURM, SLURMDB, USER, Served

RESERVATION = {"users": [USER], "node_list": ["n1"], "start_time": "now+1day", "duration": 60, "flags": ["MAINT"]}


def done(answer) -> dict:
    assert (answer.status, answer.json["errors"]) == (200, []), answer.text
    return answer.json


@pytest.fixture(scope="module")
def job_id(served):
    """Of a job that the history knows too."""
    made = served.submit(name="listed", hold=True)
    until(lambda: served.door().ask("GET", f"{SLURMDB}/job/{made}").json["jobs"], 120)
    return made


@pytest.mark.parametrize("version", versions.BY_NAME)
def test_every_listing_fits_our_own_description(served, job_id, version):
    described = Door(served.config.http_port).ask("GET", "/openapi/v3").json
    for path, methods in described["paths"].items():
        if version in path and "get" in methods and not re.search("{|reconfigure", path):
            schema = methods["get"]["responses"]["200"]["content"]["application/json"]["schema"]
            assert list(misfits(done(served.door().ask("GET", path)), schema, described, path)) == []


def misfits(value, schema, described, place):
    while "$ref" in schema:
        schema = described["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    kind = {"object": dict, "array": list, "string": str, "integer": int, "number": float, "boolean": bool}
    if value is None and schema.get("nullable"):
        return
    if type(value) is not kind[schema["type"]] or value not in schema.get("enum", [value]):
        yield place, value
    elif isinstance(value, dict):
        for key, each in value.items():
            yield from misfits(each, schema["properties"][key], described, f"{place}.{key}")
    elif isinstance(value, list):
        for each in value:
            yield from misfits(each, schema["items"], described, place)


def test_no_two_operations_have_the_same_id():
    names = [(area, each.name) for area, its in operations.AREAS.items() for each in its]
    assert len(set(names)) == len(names)


def test_a_node_is_drained_and_resumed(served):
    ask = served.door().ask
    done(ask("POST", f"{SLURM}/node/n2", {"state": ["DRAIN"], "reason": "fan", "comment": "ordered"}))
    (node,) = done(ask("GET", f"{SLURM}/node/n2"))["nodes"]
    assert ("DRAIN" in node["state"], node["comment"], node["partitions"]) == (True, "ordered", ["debug", "secret"])
    done(ask("POST", f"{SLURM}/nodes", {"name": ["n2"], "state": ["RESUME"]}))
    assert "DRAIN" not in done(ask("GET", f"{SLURM}/node/n2"))["nodes"][0]["state"]


def test_nodes_are_added_and_removed_and_the_configuration_brings_a_partition_back(tmp_path):
    with Served.running(tmp_path, '[flurm.slurm]\nMaxNodeCount = "9"\n') as served:
        ask = served.door().ask
        done(ask("POST", f"{SLURM}/new/node", {"node_conf": "NodeName=n9 CPUs=3 State=FUTURE\n"}))
        assert done(ask("GET", f"{SLURM}/node/n9?flags=FUTURE"))["nodes"][0]["cpus"] == 3
        done(ask("DELETE", f"{SLURM}/node/n9"))
        done(ask("DELETE", f"{SLURM}/partition/secret"))
        assert [ask("GET", f"{SLURM}/{path}?flags=FUTURE").status for path in ("node/n9", "partition/secret")] == [
            404
        ] * 2
        done(ask("GET", f"{SLURM}/reconfigure"))
        until(lambda: ask("GET", f"{SLURM}/partition/secret").status == 200, 120)
        assert ask("GET", f"{SLURM}/nodes?update_time=4000000000").status == 304


@pytest.mark.parametrize(
    ("line", "words"),
    [("NodeName=n9 GresConf=name=gpu", "GresConf"), ("NodeName=n9 CPUs=x", "CPUs"), ("", "NodeName=")],
)
def test_a_node_line_that_cannot_be_read_is_told_why(served, line, words):
    answer = served.door().ask("POST", f"{SLURM}/new/node", {"node_conf": line})
    assert (answer.status, words in answer.json["errors"][0]["description"]) == (422, True), answer.text


def test_a_partition_is_made_and_changed_by_what_was_read(served):
    ask, path = served.door().ask, f"{SLURM}/partition/made"
    made = {"name": "made", "nodes": {"configured": "n1"}, "flags": ["LLN"], "partition": {"oversubscribe": "FORCE:3"}}
    done(ask("POST", f"{SLURM}/partitions", {"partitions": [made | {"maximums": {"partition_memory_per_cpu": 20}}]}))
    read = done(ask("GET", path))
    (found,) = read["partitions"]
    assert (found["flags"], found["partition"]["oversubscribe"], found["nodes"]["total"]) == (["LLN"], "FORCE:3", 1)
    found["maximums"]["time"] = {"set": True, "infinite": False, "number": 9}
    assert done(ask("POST", f"{SLURM}/partitions", read))["warnings"] == []
    assert done(ask("GET", path))["partitions"] == [found]
    for wrong in (
        {},
        {"name": "a,b"},
        {"name": "made", "partition": {"exclusive": "x"}},
        {"name": "no", "nodes": {"configured": "x"}},
    ):
        assert ask("POST", f"{SLURM}/partitions", {"partitions": [wrong]}).status == 422
    done(ask("DELETE", path))


def test_the_configurations_are_told(served):
    ask = served.door(USER).ask
    assert done(ask("GET", f"{SLURM}/conf"))["slurm_conf"]["SlurmctldPort"] == served.config.slurmctld_port
    assert "slurm_conf" not in done(ask("GET", f"{SLURM}/conf?update_time=4000000000"))
    assert done(ask("GET", f"{SLURMDB}/conf"))["slurmdbd_conf"]["PurgeJobAfter"]["set"] is False


def test_a_job_of_the_history_is_changed_by_its_owner_alone_and_never_all_of_them(served, job_id):
    path, change = f"{SLURMDB}/job/{job_id}", {"comment": {"job": "good"}, "derived_exit_code": {"return_code": 3}}
    assert served.door(OTHER).ask("POST", path, change).json["errors"][0]["error"] == "Access/permission denied"
    assert served.door().ask("POST", f"{SLURMDB}/jobs", {"job_rec": change}).status == 422
    assert served.door().ask("POST", f"{SLURMDB}/job/4711000", change).status == 304
    assert done(served.door(USER).ask("POST", path, change))["results"][0].startswith(f"{job_id} submitted at")
    done(served.door().ask("POST", f"{SLURMDB}/jobs", {"job_id_list": [job_id], "job_rec": {"extra": "more"}}))
    job = until(lambda: next((e for e in done(served.door().ask("GET", path))["jobs"] if e["extra"]), None), 120)
    assert (job["comment"]["job"], job["derived_exit_code"]["return_code"]["number"]) == ("good", 3)


def test_what_a_job_holds_is_for_its_owner_while_it_runs(served, job_id):
    told = [served.door(user).ask("GET", f"{SLURM}/resources/{job_id}").json["errors"][0] for user in (USER, OTHER)]
    assert [each["error"] for each in told] == ["Job is not running", "Invalid user id"]


def test_clusters_and_resources_are_added(served):
    ask = served.door().ask
    done(ask("POST", f"{SLURMDB}/tres", {"TRES": [{"type": "license", "name": "cad"}]}))
    assert "cad" in [each["name"] for each in done(ask("GET", f"{SLURMDB}/tres"))["TRES"]]
    done(ask("POST", f"{SLURMDB}/clusters", {"clusters": [{"name": "far"}]}))
    assert done(ask("DELETE", f"{SLURMDB}/cluster/far"))["deleted_clusters"] == ["far"]


def test_a_reservation_is_made_changed_and_removed(served):
    ask = served.door().ask
    name = done(ask("POST", f"{SLURM}/reservation", RESERVATION))["reservations"][0]["name"]
    done(ask("POST", f"{SLURM}/reservations", {"reservations": [{"name": name, "users": [OTHER]}]}))
    (found,) = done(ask("GET", f"{SLURM}/reservation/{name}"))["reservations"]
    assert (found["users"], found["end_time"]["number"] - found["start_time"]["number"]) == (OTHER, 3600)
    done(ask("DELETE", f"{SLURM}/reservation/{name}"))
    assert ask("GET", f"{SLURM}/reservation/{name}").status == 404


def test_a_reservation_that_would_never_start_is_refused(served):
    answer = served.door().ask("POST", f"{SLURM}/reservation", RESERVATION | {"start_time": {"infinite": True}})
    assert answer.status == 422


def test_lists_of_hosts_are_folded_and_unfolded(served):
    ask = served.door(USER).ask
    assert done(ask("POST", "/util/v0.0.45/hostlist", {"hostnames": ["a1", "a2"]}))["hostlist"] == "a[1-2]"
    assert done(ask("POST", "/util/v0.0.45/hostnames", {"hostlist": "a[1-2]"}))["hostnames"] == ["a1", "a2"]
    assert ask("POST", "/util/v0.0.45/hostnames", {"hostlist": "a[1-999999999]"}).status == 422


def test_accounts_are_added_changed_by_what_was_read_and_removed(served):
    ask, place = served.door().ask, f"{SLURMDB}/association?account=lab&user=bin"
    done(ask("POST", f"{SLURMDB}/qos", {"qos": [{"name": "fast", "priority": 7}]}))
    done(ask("POST", f"{SLURMDB}/accounts_association", {"association_condition": {"accounts": ["lab"]}}))
    added = {"accounts": ["lab"], "users": ["bin"], "association": {"maxjobs": 3, "qoslevel": ["fast"]}}
    done(ask("POST", f"{SLURMDB}/users_association", {"association_condition": added}))
    read = done(ask("GET", place))
    assert (read["associations"][0]["qos"], read["associations"][0]["max"]["jobs"]["active"]["number"]) == (["fast"], 3)
    read["associations"][0]["max"]["tres"]["total"] = [{"type": "cpu", "name": "", "id": 1, "count": 8}]
    assert done(ask("POST", f"{SLURMDB}/associations", read))["warnings"] == []
    assert done(ask("GET", place))["associations"] == read["associations"]
    for vague in ("associations", "associations?usr=bin&account=lab", "association?account=lab"):
        assert ask("DELETE", f"{SLURMDB}/{vague}").status == 422
    for empty in ("user=", "partition=", "parent_account=", "account=lab&user=", "account=lab&id=", "user=bin&qos=,"):
        assert ask("DELETE", f"{SLURMDB}/associations?{empty}").status == 422, empty
    assert len(done(ask("DELETE", place))["removed_associations"]) == 1
    assert done(ask("DELETE", f"{SLURMDB}/account/lab"))["removed_accounts"] == ["lab"]


def test_a_whole_registry_is_taken_in_whatever_order_its_parts_name_each_other(served):
    ask, place = served.door().ask, {"account": "leaf", "cluster": "test", "user": "sys"}
    registry = {
        "users": [{"name": "sys", "associations": [place], "default": {"account": "leaf"}}],
        "accounts": [{"name": "leaf", "coordinators": [{"name": "sys"}]}, {"name": "stem"}],
        "associations": [{"account": "stem"}, {"account": "leaf", "parent_account": "stem"}, place | {"qos": ["hi"]}],
        "qos": [{"name": "hi", "preempt": {"list": ["lo"]}}, {"name": "lo"}],
    }
    assert ask("POST", f"{SLURMDB}/config", registry | {"wckeys": [{"cluster": "nowhere"}]}).status == 422
    assert done(ask("GET", f"{SLURMDB}/qos/lo"))["qos"] == []
    done(ask("POST", f"{SLURMDB}/config", registry))
    (found,) = done(ask("GET", f"{SLURMDB}/associations?user=sys"))["associations"]
    assert (found["qos"], found["lineage"]) == (["hi"], "/stem/leaf/0-sys/")
    paths = ("qos", "associations?account=stem,leaf", "user/sys?with_assocs=true")
    before = [done(ask("GET", f"{SLURMDB}/{path}")) | {"meta": None} for path in paths]
    assert done(ask("POST", f"{SLURMDB}/config", done(ask("GET", f"{SLURMDB}/config"))))["warnings"] == []
    assert [done(ask("GET", f"{SLURMDB}/{path}")) | {"meta": None} for path in paths] == before


def test_a_registry_is_taken_with_the_keys_without_names_that_slurmdbd_lists(served):
    registry = {"users": [{"name": "keyless"}], "wckeys": [{"name": "", "user": "keyless"}]}
    assert len(done(served.door().ask("POST", f"{SLURMDB}/config", registry))["warnings"]) == 1
    assert done(served.door().ask("GET", f"{SLURMDB}/user/keyless"))["users"]


def test_a_new_user_gets_the_key_that_is_to_be_his_default(served):
    body = {"association_condition": {"accounts": ["root"], "users": ["keyed"]}, "user": {"defaultwckey": "k"}}
    done(served.door().ask("POST", f"{SLURMDB}/users_association", body))
    assert done(served.door().ask("GET", f"{SLURMDB}/user/keyed?with_wckeys"))["users"][0]["default"]["wckey"] == "k"


def test_a_filter_in_the_body_counts_as_one_in_the_query(served):
    ask = served.door().ask
    done(ask("POST", f"{SLURMDB}/accounts_association", {"association_condition": {"accounts": ["left", "right"]}}))
    both = {"accounts": ["root", "left", "right"], "users": ["both"]}
    done(ask("POST", f"{SLURMDB}/users_association", {"association_condition": both}))
    done(ask("DELETE", f"{SLURMDB}/associations?user=both", {"account": "right", "only_defaults": False}))
    found = done(ask("GET", f"{SLURMDB}/associations", {"user": ["both"]}))["associations"]
    assert sorted(each["account"] for each in found) == ["left", "root"]


@pytest.mark.parametrize(("wish", "parent"), [("without_parent_info", ""), ("without_parent_limits", "root")])
def test_associations_are_listed_without_what_they_inherit(served, wish, parent):
    ask = served.door().ask
    done(ask("POST", f"{SLURMDB}/accounts_association", {"association_condition": {"accounts": ["heir"]}}))
    heir = done(ask("GET", f"{SLURMDB}/associations?account=heir&{wish}"))["associations"][0]
    assert (heir["qos"], heir["parent_account"]) == ([], parent)


def test_a_change_of_accounts_of_which_a_part_is_refused_changes_nothing(served):
    wrong = {"name": "second", "associations": [{"cluster": "nowhere"}]}
    assert served.door().ask("POST", f"{SLURMDB}/accounts", {"accounts": [{"name": "first"}, wrong]}).status == 422
    assert done(served.door().ask("GET", f"{SLURMDB}/account/first"))["accounts"] == []


@pytest.mark.parametrize(
    ("command", "words", "path", "key", "field"),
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
def test_commands_print_what_rest_answers(served, job_id, command, words, path, key, field):
    printed = (yaml.safe_load if "yaml" in words else json.loads)(served.printed(command, words.format(job=job_id)))[
        key
    ]
    answered = done(served.door().ask("GET", path.format(job=job_id)))[key]
    assert [(list(each), each[field]) for each in printed] == [(list(each), each[field]) for each in answered] != []


def test_sshare_prints_shares_and_a_version_that_there_is_not_is_told(served):
    assert json.loads(served.printed(sshare, "--json"))["shares"]["shares"][0]["name"] == "root"
    with pytest.raises(CommandError, match=r"version v9; valid versions are v0\.0\.40"):
        served.printed(sshare, "--json=v9")
    with pytest.raises(CommandError, match="only for ping"):
        served.printed(scontrol, "--json show topology")
    with pytest.raises(CommandError, match=r"v0\.0\.45 or newer"):
        served.printed(scontrol, "--json=v0.0.44 show config")


@pytest.mark.parametrize("entity", ["job", "node", "partition", "reservation"])
def test_scontrol_lists_nothing_of_a_name_that_nothing_has(served, entity):
    document = json.loads(served.printed(scontrol, f"--json show {entity} 99999"))
    assert document[f"{entity}s"] == document["errors"] == []


def test_squeue_fails_for_one_job_that_nobody_knows_and_not_for_several(served):
    assert json.loads(served.printed(squeue, "--json=latest -j 99998,99999"))["jobs"] == []
    with pytest.raises(CommandError, match="Invalid job id specified"):
        served.printed(squeue, "--json=latest -j 99999")


def test_a_partition_that_is_made_is_for_at_least_one_node(served):
    ask = served.door().ask
    done(ask("POST", f"{SLURM}/partitions", {"partitions": [{"name": "least"}]}))
    (found,) = done(ask("GET", f"{SLURM}/partition/least"))["partitions"]
    done(ask("DELETE", f"{SLURM}/partition/least"))
    assert found["minimums"]["nodes"] == 1


@pytest.mark.parametrize(
    ("key", "field"), [("accounts", "description"), ("accounts", "organization"), ("qos", "description")]
)
def test_an_empty_text_replaces_the_one_that_is_there_and_a_missing_one_does_not(served, key, field):
    ask = served.door().ask
    for change, text in (({field: "some"}, "some"), ({}, "some"), ({field: ""}, "")):
        done(ask("POST", f"{SLURMDB}/{key}", {key: [{"name": "blank"} | change]}))
        assert [each[field] for each in done(ask("GET", f"{SLURMDB}/{key}"))[key] if each["name"] == "blank"] == [text]


def test_users_are_listed_without_what_they_coordinate(served):
    ask = served.door().ask
    user = {"name": "chief", "coordinators": [{"name": "ruled"}]}
    done(ask("POST", f"{SLURMDB}/config", {"accounts": [{"name": "ruled"}], "users": [user]}))
    found = [done(ask("GET", f"{SLURMDB}/user/chief?with_coords={wish}"))["users"][0] for wish in ("true", "false")]
    assert [len(each["coordinators"]) for each in found] == [1, 0]


def test_the_id_of_a_qos_that_is_not_its_own_is_told(served):
    def told(**qos) -> list[str]:
        answer = done(served.door().ask("POST", f"{SLURMDB}/qos", {"qos": [qos]}))
        return [each["source"] for each in answer["warnings"]]

    assert [told(name="own", id=77), told(name="own", id=1), told(name="normal", id=1)] == [["id"], ["id"], []]
    assert "no QOS with the id 78" in served.door().ask("POST", f"{SLURMDB}/qos", {"qos": [{"id": 78}]}).text


@pytest.mark.parametrize("kind", [{"type": "foo", "name": "x"}, {"type": "gres"}, {"type": "cpu", "name": "x"}])
@pytest.mark.parametrize(("path", "key"), [("tres", "TRES"), ("config", "tres")])
def test_a_resource_that_nothing_could_use_is_refused_with_those_beside_it(served, path, key, kind):
    answer = served.door().ask("POST", f"{SLURMDB}/{path}", {key: [{"type": "license", "name": "beside"}, kind]})
    assert answer.status == 422
    assert "beside" not in served.door().ask("GET", f"{SLURMDB}/tres").text


@pytest.mark.parametrize("path", [f"{SLURM}/jobs/requeue", "/util/v0.0.45/hostlist", "/util/v0.0.45/hostnames"])
def test_a_request_that_lacks_its_subject_is_refused(served, path):
    assert served.door().ask("POST", path, {}).status == 422


def test_wishes_without_effect_are_told(served):
    ask, job = served.door().ask, served.submit(hold=True)
    answers = {
        "power_flags": ask("POST", f"/slurm/v0.0.40/job/{job}", {"power_flags": ["EQUAL_POWER"], "comment": "c"}),
        "instances": ask(
            "POST", "/slurmdb/v0.0.44/config", {"instances": [{"extra": "e"}], "qos": [{"name": "normal"}]}
        ),
    }
    assert [each["source"] for answer in answers.values() for each in done(answer)["warnings"]] == [*answers]


def test_who_cancels_with_the_flag_verbose_is_told_of_the_jobs_that_took_it(served):
    ask, (first, second, third) = served.door().ask, (served.submit(hold=True) for _ in range(3))
    (told,) = done(ask("DELETE", f"{SLURM}/jobs", {"jobs": [first], "flags": ["VERBOSE"]}))["status"]
    assert (told["step_id"], told["error"]["code"], told["error"]["message"]) == (str(first), 0, "")
    assert done(ask("DELETE", f"{SLURM}/jobs", {"jobs": [second]}))["status"] == []
    done(ask("DELETE", f"/slurm/v0.0.40/job/{third}?flags=VERBOSE"))
