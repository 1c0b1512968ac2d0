"""Field-by-field comparison of FLURM's REST responses with those of a real slurmrestd on the same controller."""

import json
import re

import pytest
import yaml

from tests.support.rest.json_diff import diff_json
from tests.support.rest.known_differences import (
    is_known_difference,
)
from tests.support.rest.slurmrestd_sandbox import VERSIONS
from tests.thorough import thorough_only

pytestmark = thorough_only

READ_PATHS = """
    slurm/ping slurm/jobs slurm/job/70003 slurm/job/70008 slurm/job/70011 slurm/jobs/state/
    slurm/nodes slurm/node/n1 slurm/partitions slurm/partition/odd slurm/diag slurm/reservations
    slurm/reservation/cores slurm/licenses slurm/shares
    slurmdb/jobs slurmdb/jobs?users=bob slurmdb/jobs?job_name=wide&show_batch_script=true
    slurmdb/jobs?account=lab&skip_steps=true slurmdb/job/70000 slurmdb/job/70001 slurmdb/job/70003 slurmdb/job/70005
    slurmdb/job/70008 slurmdb/job/70012 slurmdb/job/9 slurmdb/accounts
    slurmdb/account/sub?with_assocs=true&with_coords=true slurmdb/users slurmdb/user/bob
    slurmdb/user/alice?with_assocs=true&with_wckeys=true slurmdb/associations slurmdb/associations?user=alice
    slurmdb/qos slurmdb/qos/high slurmdb/tres slurmdb/clusters slurmdb/cluster/testc slurmdb/wckeys slurmdb/wckey/key
    slurmdb/diag slurmdb/ping slurmdb/config slurmdb/conf slurmdb/instances slurmdb/instance slurm/conf
    slurm/resources/70002 slurm/resources/70003 slurm/resources/70005 slurm/resources/9
""".split()  # noqa: SIM905
JOB = {"name": "r", "current_working_directory": "/mnt/alice", "environment": ["A=1"], "hold": True}
JOB_VARIANTS = (
    {},
    {
        "tasks": 3, "nodes": "1-2", "cpus_per_task": 2, "time_limit": {"set": True, "number": 7}, "time_minimum": 2,
        "memory_per_cpu": {"set": True, "number": 20}, "comment": "c", "account": "sub", "partition": "debug",
        "qos": "normal", "nice": 4, "constraints": "fast", "prefer": "new", "licenses": "lic:1", "extra": "x",
        "mail_type": ["END", "TIME=90%"], "mail_user": "a@b", "requeue": False, "wckey": "key", "argv": ["s", "a"],
        "standard_output": "o.%j", "standard_error": "/e", "standard_input": "in", "open_mode": ["APPEND"],
    },
    {
        "minimum_nodes": 2, "maximum_nodes": 2, "tasks_per_node": 2, "memory_per_node": 300, "contiguous": True,
        "tres_per_node": "gres/gpu:1", "required_nodes": ["n1", "n2"], "excluded_nodes": ["n3"], "shared": ["none"],
        "dependency": "afterany:70002", "begin_time": {"set": True, "number": 2_100_000_000}, "deadline": 2_110_000_000,
        "temporary_disk_per_node": 1, "minimum_cpus_per_node": 2, "flags": ["KILL_INVALID_DEPENDENCY", "SPREAD_JOB"],
    },
    {
        "array": "1-4%2", "cpu_frequency": "low-high:OnDemand", "distribution": "block:cyclic", "threads_per_core": 1,
        "sockets_per_node": 1, "tasks_per_core": 1, "tasks_per_socket": 1, "minimum_cpus": 2, "required_switches": 1,
        "wait_for_switch": 9, "profile": ["TASK"], "rlimits": {"nofile": {"set": True, "number": 99}}, "network": "n",
        "tres_per_job": "gres/gpu:1", "cpus_per_tres": "gres/gpu:2", "tres_bind": "gres/gpu:closest",
    },
    {"tres_per_task": "cpu=2", "cpus_per_task": 2, "tasks": 2, "distribution": "plane=2", "environment": {"B": "2"}},
    {"ntasks_per_tres": 1, "tres_per_job": "gres/gpu:2", "memory_per_tres": "gres/gpu:50", "reservation": "later"},
)  # fmt: skip
PER_JOB_FIELDS = re.compile(r".*(_time|job_id|evaluation|het_job_id_set|_expanded)\b")


def test_read_responses_match(site):
    unexpected = {}
    for version in VERSIONS[site.release]:
        for path in (template.replace("/", f"/v0.0.{version}/", 1) for template in READ_PATHS):
            for user in ("root", "bob"):
                query = "?flags=ALL" * bool(re.fullmatch(r"slurm/.*/(jobs|nodes|node/n1)", path))
                expected = site.via_slurmrestd(user).request("GET", f"/{path}")
                actual = site.via_flurm(user).request("GET", f"/{path}{query}")
                assert (expected.status == 200) == (actual.status == 200), (path, user, expected.text, actual.text)
                for field, *values in diff_json(expected.json, actual.json) if actual.status == 200 else ():
                    if not is_known_difference(field, *values, f"{site.release} {path}"):
                        unexpected.setdefault(field, (path, user, str(values)[:300]))
    assert unexpected == {}


def test_submit_and_update_give_same_job(site):
    base = f"/slurm/v0.0.{VERSIONS[site.release][-1 if site.release == '26.05' else 0]}"
    for body in (*({"job": JOB | variant} for variant in JOB_VARIANTS), {"jobs": [JOB, JOB | {"tasks": 2}]}):
        jobs, environments = [], []
        for client in (site.via_slurmrestd("alice"), site.via_flurm("alice")):
            job_id = client.request("POST", f"{base}/job/submit", body | {"script": "#!/bin/sh\ntrue"}).json["job_id"]
            assert client.request("POST", f"{base}/job/{job_id}", {"comment": "new", "nice": 9}).status == 200
            jobs.append(site.via_flurm().request("GET", f"/slurm/v0.0.45/job/{job_id}").json["jobs"])
            assert client.request("DELETE", f"{base}/job/{job_id}").status == 200
            site.wait_until(f"sacct -nj {job_id} | grep -q CANCELLED")
            environments.append(set(re.findall(r"\w+=.*", site.check_output(f"sacct -j {job_id} --env-vars"))))
        assert jobs[1][0]["comment"] == "new"
        assert [diff for diff in diff_json(*jobs) if not PER_JOB_FIELDS.match(diff[0])] == []
        assert set() < environments[0] <= environments[1]


def test_a_signal_without_flags_reaches_the_script(site):
    base = f"/slurm/v0.0.{VERSIONS[site.release][-1]}"
    script = "#!/bin/sh\ntrap 'exit 5' USR1; touch up.$SLURM_JOB_ID; for i in $(seq 150); do sleep 0.1; done"
    job = JOB | {"hold": False, "environment": ["PATH=/bin:/usr/bin"], "time_limit": 1, "memory_per_node": 10}
    for client in (site.via_slurmrestd("alice"), site.via_flurm("alice")):
        job_id = client.request("POST", f"{base}/job/submit", {"script": script, "job": job}).json["job_id"]
        site.wait_until(f"[ -e /mnt/alice/up.{job_id} ]")
        assert client.request("DELETE", f"{base}/job/{job_id}?signal=USR1").status == 200
        site.wait_until(f"sacct -Xnj {job_id} | grep -qE 'FAILED|COMPLETED'")
        assert site.check_output(f"sacct -XnPj {job_id} -o exitcode") == "5:0\n", client.address


def test_accounting_changes_give_same_registry(site):
    base = f"/slurmdb/v0.0.{VERSIONS[site.release][-1 if site.release == '26.05' else 0]}"
    cpus, nine = [{"type": "cpu", "count": 5}], {"set": True, "number": 9}
    limits = {"grpjobs": nine, "grptres": cpus, "maxwalldurationperjob": nine, "fairshare": 4, "comment": "c"}
    changes = (
        ("qos", {"qos": [{"name": "qX", "priority": nine, "flags": ["NO_DECAY"], "limits": {"grace_time": 3}}]}),
        ("qos", {"qos": [{"name": "qX", "limits": {"max": {"tres": {"per": {"job": cpus}}}}, "flags": ["NO_DECAY"]}]}),
        ("accounts", {"accounts": [{"name": "bX", "description": "d", "organization": "o"}]}),
        ("accounts_association", {"association_condition": {"accounts": ["aX"], "association": limits}}),
        ("users_association", {"association_condition": {"accounts": ["aX"], "users": ["uX"]}, "user": {}}),
        ("associations", {"associations": [{"account": "aX", "cluster": "testc", "user": "uX", "priority": nine}]}),
        ("users", {"users": [{"name": "uX", "administrator_level": ["Operator"]}]}),
        ("wckeys", {"wckeys": [{"name": "kX", "cluster": "testc", "user": "uX"}]}),
    )
    reads = ("qos/qX", "account/bX", "account/aX", "associations?account=aX", "user/uX?with_wckeys=true")
    results = []
    for marker, client in (("7x7", site.via_slurmrestd()), ("8x8", site.via_flurm())):
        for path, body in changes:
            response = client.request("POST", f"{base}/{path}", json.dumps(body).replace("X", marker).encode())
            assert response.status == 200, response.text
        documents = [site.via_flurm().request("GET", f"{base}/{path.replace('X', marker)}").json for path in reads]
        for path in ("user/uX", "account/aX", "account/bX", "qos/qX"):
            assert client.request("DELETE", f"{base}/{path.replace('X', marker)}").status == 200
            assert site.via_flurm().request("GET", f"{base}/{path.replace('X', marker)}").json["warnings"]
        assert not any(item["warnings"] for item in documents)
        results.append(json.loads(json.dumps(documents).replace(marker, "X")))
    assert [item for item in diff_json(*results) if not item[0].endswith(".id")] == []


def test_yaml_submission_gives_same_job(site):
    base, jobs = f"/slurm/v0.0.{VERSIONS[site.release][-1]}", []
    body = yaml.safe_dump({"script": "#!/bin/sh\ntrue\n", "job": JOB | JOB_VARIANTS[1]}).encode()
    for client in (site.via_slurmrestd("alice"), site.via_flurm("alice")):
        job_id = client.request("POST", f"{base}/job/submit", body, {"Content-Type": "application/yaml"}).json["job_id"]
        jobs.append(site.via_flurm().request("GET", f"/slurm/v0.0.45/job/{job_id}").json["jobs"])
        assert client.request("DELETE", f"{base}/job/{job_id}").status == 200
    assert [diff for diff in diff_json(*jobs) if not PER_JOB_FIELDS.match(diff[0])] == []


@pytest.mark.parametrize("site", ["26.05"], indirect=True)
def test_partition_and_job_record_changes_give_same_results(site):
    created = {
        "name": "made", "nodes": {"configured": "n[1-2]"}, "flags": ["HIDDEN", "LLN"], "alternate": "debug",
        "partition": {"oversubscribe": "FORCE:3", "state": ["DOWN"]}, "grace_time": 4, "priority": {"tier": 5},
        "maximums": {"time": 9, "partition_memory_per_cpu": 20, "nodes": 2}, "accounts": {"allowed": "lab"},
        "defaults": {"job": "DefCpuPerGPU=2", "partition_memory_per_node": 10, "time": 3}, "preempt_mode": ["CANCEL"],
    }  # fmt: skip
    changed = {"name": "made", "flags": ["HIDDEN_CLEAR"], "partition": {"exclusive": "USER"}}
    results = []
    for marker, client in (("7x7", site.via_slurmrestd()), ("8x8", site.via_flurm())):
        responses = []
        for partition in (created, changed):
            responses.append(client.request("POST", "/slurm/v0.0.45/partitions", {"partitions": [partition]}).status)
            responses.append(site.via_flurm().request("GET", "/slurm/v0.0.45/partition/made").json["partitions"])
        assert client.request("DELETE", "/slurm/v0.0.45/partition/made").status == 200
        for path, body in (
            ("job/70000", {"comment": {"job": marker}, "wckey": marker}),
            ("jobs", {"job_id_list": ["70000", "70001"], "job_rec": {"extra": marker}}),
        ):
            responses.append(client.request("POST", f"/slurmdb/v0.0.45/{path}", body).json["results"])
        site.wait_until(f"[ $(sacct -Xnj 70000 -o comment,wckey,extra | grep -o {marker} | wc -l) = 3 ]")
        results.append([*responses, client.request("POST", "/slurmdb/v0.0.45/job/9", {"extra": marker}).status])
    assert list(diff_json(*results)) == []


def flatten_schema(schema, spec, field=""):
    """Yield (field path, type) for each field of a schema, and one entry for each enum value."""
    while "$ref" in schema:
        schema = spec["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    yield field, schema.get("type")
    yield from ((field, f"the word {value}") for value in schema.get("enum", ()))
    for key, child in schema.get("properties", {}).items():
        yield from flatten_schema(child, spec, f"{field}.{key}")
    if "items" in schema:
        yield from flatten_schema(schema["items"], spec, f"{field}[]")


def body_fields(section, spec):
    """Return the flattened JSON schema of a request body or response, or an empty set if there is none."""
    return set(flatten_schema(section["content"]["application/json"]["schema"], spec)) if section else set()


KNOWN_SPEC_GAPS = {
    r".* query (format|update_time)$|post .* query": "slurmrestd ignores them too",
    r".*/cluster/.* query|.* query (No)?UsersAreCoords": "FLURM lacks these filters and returns a warning",
    r".* body \.(meta|errors|warnings)\b": "used only in responses",
    r".* body .*\.(crontab|step_id)\.": "crontab is rejected, and the path identifies the job",
    r".* body .* the word (POWER_DOWN_(ASAP|FORCE)|REOCCURRING|FRONT_END)$": "unsupported",
    r"post /slurm/partitions/ .* the word (UNKNOWN|CR_NO_DIST_TOPO_BLOCK|MULTIPLE_SHARING_GRES_PJ)$": "unsupported",
    r"post /slurmdb/config body \.instances": "ignored, as by slurmrestd",
    r".*/jobs/state/ answer": "slurmrestd does not follow its own schema",
    r".* answer (.*\.tres\..*\.(task|node) |.*\.cores_per_socket |.*\.rollups\[\]|\.instances\[\])": "extra fields",
}


def spec_gaps(slurm_op, slurm_spec, flurm_op, flurm_spec):
    """Yield the inputs that only slurmrestd accepts and the outputs that only FLURM returns, for one operation."""
    missing_params = {param["name"] for param in slurm_op.get("parameters", ())} - {
        param["name"] for param in flurm_op["parameters"]
    }
    missing_inputs = body_fields(slurm_op.get("requestBody"), slurm_spec) - body_fields(
        flurm_op.get("requestBody"), flurm_spec
    )
    extra_outputs = body_fields(flurm_op["responses"]["200"], flurm_spec) - body_fields(
        slurm_op["responses"]["200"], slurm_spec
    )
    yield from (f"query {name}" for name in missing_params)
    yield from (f"body {field} {kind}" for field, kind in missing_inputs)
    yield from (f"answer {field} {kind}" for field, kind in extra_outputs)


def test_openapi_specs_have_same_operations_fields_and_enums(site):
    slurm_spec, flurm_spec = (
        client.request("GET", "/openapi/v3").json for client in (site.via_slurmrestd(), site.via_flurm())
    )
    all_gaps = set()
    for path, methods in ((path, item) for path, item in slurm_spec["paths"].items() if "openapi" not in path):
        _, area, _, rest = path.split("/", 3)
        for method, slurm_op in methods.items():
            flurm_op = flurm_spec["paths"][path][method]
            assert flurm_op["operationId"] == slurm_op["operationId"]
            all_gaps |= {
                f"{method} /{area}/{rest} {gap}" for gap in spec_gaps(slurm_op, slurm_spec, flurm_op, flurm_spec)
            }
    assert sorted(item for item in all_gaps if not any(re.match(pattern, item) for pattern in KNOWN_SPEC_GAPS)) == []
