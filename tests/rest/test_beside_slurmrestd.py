"""FLURM's answers beside those of a real slurmrestd that asks the same controller, field by field."""

from __future__ import annotations

import json
import re

import pytest
import yaml

from tests.rest.comparing import differences
from tests.rest.site import VERSIONS
from tests.thorough import thorough_only

pytestmark = thorough_only

READS = """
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
MOVING = re.compile(
    r"""last_update | slurm_conf_meta\.LastUpdate | last_backfill | .*latency
    | nodes\.(cpu_load|free_mem) | jobs\.last_sched_evaluation
    | jobs(\.steps)?\.time\.(elapsed|planned) | shares\.shares\.(usage|tres\.(usage|run_seconds)\.value)
    | statistics\.(req_time|job_states_ts|rpcs_by|RPCs|users|schedule_cycle|schedule_exit|bf_(?!table_size_mean))""",
    re.VERBOSE,
)
"""Numbers that change from one request to the next. Their keys and types are compared all the same."""
ON_PURPOSE = {
    "meta.plugin.name": "FLURM says who it is",
    "meta.client": "the client of FLURM is the user, not a socket of slurmrestd",
    "warnings": "they are in our words, and there are none about numbers that come as text",
    "partitions.defaults.job": "slurmrestd leaves it empty",
    "statistics.bf_table_size_mean": "slurmrestd tells something else than the mean of bf_table_size_sum",
    "slurm_conf.CpuFreqGovernors": "slurmrestd leaves it empty",
    "clusters.rpc_version": "it is that of whoever asks",
}
ON_PURPOSE_IN = {
    ("jobs.job_id", "jobs/state/"): "a task is called by its array's id, as v0.0.40 does",
    ("associations.id", "v0.0.4[12]"): "slurmrestd says 0",
    ("jobs.association", "v0.0.4[345]"): "slurmrestd leaves account and user empty",
    ("jobs.shared", "v0.0.45"): "slurmrestd leaves `none` out",
    ("shares.shares.fairshare.level", "24.11"): "Infinity is no JSON: it is written as by 26.05",
    ("meta.slurm", "24.11.*v0.0.42"): "both releases serve v0.0.42, and FLURM answers as the newer",
    ("nodes.tres_weighted", "24.11.*v0.0.42"): "the same",
    ("statistics.parts_packed", "24.11.*v0.0.42"): "the same",
    ("nodes.partitions", "24.11.*node/n4"): "asked for one node, 24.11 tells the partitions of the first",
    ("jobs.standard_", "26.05.*v0.0.42"): "26.05 leaves the usual file out, 24.11 tells it",
    ("jobs.time.", "slurmdb/.*/jobs($|.*true)"): "slurmrestd cuts times to now, also where a query has any switch",
    ("jobs.steps.time.", "slurmdb/.*/jobs($|.*true)"): "the same",
}
JOB = {"name": "r", "current_working_directory": "/mnt/alice", "environment": ["A=1"], "hold": True}
WISHES = (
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
OWN_TO_A_JOB = re.compile(r".*(_time|job_id|evaluation|het_job_id_set|_expanded)\b")


def is_explained(place: str, theirs, ours, request: str) -> bool:
    if MOVING.match(place):
        return type(theirs) is type(ours)
    if place.startswith(tuple(ON_PURPOSE)):
        return True
    return any(place.startswith(its) and re.search(where, request) for its, where in ON_PURPOSE_IN)


def test_reads_are_the_same(site):
    found = {}
    for version in VERSIONS[site.release]:
        for path in (each.replace("/", f"/v0.0.{version}/", 1) for each in READS):
            for user in ("root", "bob"):
                hidden_too = "?flags=ALL" * bool(re.fullmatch(r"slurm/.*/(jobs|nodes|node/n1)", path))
                theirs = site.theirs(user).ask("GET", f"/{path}")
                ours = site.ours(user).ask("GET", f"/{path}{hidden_too}")
                assert (theirs.status == 200) == (ours.status == 200), (path, user, theirs.text, ours.text)
                for place, *both in differences(theirs.json, ours.json) if ours.status == 200 else ():
                    if not is_explained(place, *both, f"{site.release} {path}"):
                        found.setdefault(place, (path, user, str(both)[:300]))
    assert found == {}


def test_the_same_submission_and_change_give_the_same_job(site):
    base = f"/slurm/v0.0.{VERSIONS[site.release][-1 if site.release == '26.05' else 0]}"
    for body in (*({"job": JOB | wish} for wish in WISHES), {"jobs": [JOB, JOB | {"tasks": 2}]}):
        jobs, environments = [], []
        for door in (site.theirs("alice"), site.ours("alice")):
            job_id = door.ask("POST", f"{base}/job/submit", body | {"script": "#!/bin/sh\ntrue"}).json["job_id"]
            assert door.ask("POST", f"{base}/job/{job_id}", {"comment": "new", "nice": 9}).status == 200
            jobs.append(site.ours().ask("GET", f"/slurm/v0.0.45/job/{job_id}").json["jobs"])
            assert door.ask("DELETE", f"{base}/job/{job_id}").status == 200
            site.until(f"sacct -nj {job_id} | grep -q CANCELLED")
            environments.append(set(re.findall(r"\w+=.*", site.does(f"sacct -j {job_id} --env-vars"))))
        assert jobs[1][0]["comment"] == "new"
        assert [each for each in differences(*jobs) if not OWN_TO_A_JOB.match(each[0])] == []
        assert set() < environments[0] <= environments[1]


def test_a_signal_without_flags_reaches_the_script(site):
    base = f"/slurm/v0.0.{VERSIONS[site.release][-1]}"
    script = "#!/bin/sh\ntrap 'exit 5' USR1; touch up.$SLURM_JOB_ID; for i in $(seq 150); do sleep 0.1; done"
    job = JOB | {"hold": False, "environment": ["PATH=/bin:/usr/bin"], "time_limit": 1, "memory_per_node": 10}
    for door in (site.theirs("alice"), site.ours("alice")):
        job_id = door.ask("POST", f"{base}/job/submit", {"script": script, "job": job}).json["job_id"]
        site.until(f"[ -e /mnt/alice/up.{job_id} ]")
        assert door.ask("DELETE", f"{base}/job/{job_id}?signal=USR1").status == 200
        site.until(f"sacct -Xnj {job_id} | grep -qE 'FAILED|COMPLETED'")
        assert site.does(f"sacct -XnPj {job_id} -o exitcode") == "5:0\n", door.where


def test_the_same_changes_of_accounts_give_the_same_registry(site):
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
    seen = []
    for mark, door in (("7x7", site.theirs()), ("8x8", site.ours())):
        for path, body in changes:
            answer = door.ask("POST", f"{base}/{path}", json.dumps(body).replace("X", mark).encode())
            assert answer.status == 200, answer.text
        read = [site.ours().ask("GET", f"{base}/{path.replace('X', mark)}").json for path in reads]
        for path in ("user/uX", "account/aX", "account/bX", "qos/qX"):
            assert door.ask("DELETE", f"{base}/{path.replace('X', mark)}").status == 200
            assert site.ours().ask("GET", f"{base}/{path.replace('X', mark)}").json["warnings"]
        assert not any(each["warnings"] for each in read)
        seen.append(json.loads(json.dumps(read).replace(mark, "X")))
    assert [each for each in differences(*seen) if not each[0].endswith(".id")] == []


def test_the_same_in_yaml_gives_the_same_job(site):
    base, jobs = f"/slurm/v0.0.{VERSIONS[site.release][-1]}", []
    body = yaml.safe_dump({"script": "#!/bin/sh\ntrue\n", "job": JOB | WISHES[1]}).encode()
    for door in (site.theirs("alice"), site.ours("alice")):
        job_id = door.ask("POST", f"{base}/job/submit", body, {"Content-Type": "application/yaml"}).json["job_id"]
        jobs.append(site.ours().ask("GET", f"/slurm/v0.0.45/job/{job_id}").json["jobs"])
        assert door.ask("DELETE", f"{base}/job/{job_id}").status == 200
    assert [each for each in differences(*jobs) if not OWN_TO_A_JOB.match(each[0])] == []


@pytest.mark.parametrize("site", ["26.05"], indirect=True)
def test_the_same_changes_of_partitions_and_of_past_jobs_come_to_the_same(site):
    made = {
        "name": "made", "nodes": {"configured": "n[1-2]"}, "flags": ["HIDDEN", "LLN"], "alternate": "debug",
        "partition": {"oversubscribe": "FORCE:3", "state": ["DOWN"]}, "grace_time": 4, "priority": {"tier": 5},
        "maximums": {"time": 9, "partition_memory_per_cpu": 20, "nodes": 2}, "accounts": {"allowed": "lab"},
        "defaults": {"job": "DefCpuPerGPU=2", "partition_memory_per_node": 10, "time": 3}, "preempt_mode": ["CANCEL"],
    }  # fmt: skip
    changed = {"name": "made", "flags": ["HIDDEN_CLEAR"], "partition": {"exclusive": "USER"}}
    seen = []
    for mark, door in (("7x7", site.theirs()), ("8x8", site.ours())):
        answers = []
        for each in (made, changed):
            answers.append(door.ask("POST", "/slurm/v0.0.45/partitions", {"partitions": [each]}).status)
            answers.append(site.ours().ask("GET", "/slurm/v0.0.45/partition/made").json["partitions"])
        assert door.ask("DELETE", "/slurm/v0.0.45/partition/made").status == 200
        for path, body in (
            ("job/70000", {"comment": {"job": mark}, "wckey": mark}),
            ("jobs", {"job_id_list": ["70000", "70001"], "job_rec": {"extra": mark}}),
        ):
            answers.append(door.ask("POST", f"/slurmdb/v0.0.45/{path}", body).json["results"])
        site.until(f"[ $(sacct -Xnj 70000 -o comment,wckey,extra | grep -o {mark} | wc -l) = 3 ]")
        seen.append([*answers, door.ask("POST", "/slurmdb/v0.0.45/job/9", {"extra": mark}).status])
    assert list(differences(*seen)) == []


def places(schema, described, place=""):
    """Each key of a schema with its type, and each word that it may be."""
    while "$ref" in schema:
        schema = described["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    yield place, schema.get("type")
    yield from ((place, f"the word {word}") for word in schema.get("enum", ()))
    for key, each in schema.get("properties", {}).items():
        yield from places(each, described, f"{place}.{key}")
    if "items" in schema:
        yield from places(schema["items"], described, f"{place}[]")


def content_of(part, described):
    return set(places(part["content"]["application/json"]["schema"], described)) if part else set()


EXPLAINED = {
    r".* query (format|update_time)$|post .* query": "they mean nothing to slurmrestd either",
    r".*/cluster/.* query|.* query (No)?UsersAreCoords": "FLURM has no such things to choose by, and warns",
    r".* body \.(meta|errors|warnings)\b": "keys of answers",
    r".* body .*\.(crontab|step_id)\.": "the first is refused, and the path names the job",
    r".* body .* the word (POWER_DOWN_(ASAP|FORCE)|REOCCURRING|FRONT_END)$": "they are refused",
    r"post /slurm/partitions/ .* the word (UNKNOWN|CR_NO_DIST_TOPO_BLOCK|MULTIPLE_SHARING_GRES_PJ)$": "the same",
    r"post /slurmdb/config body \.instances": "it is passed over, as by slurmrestd",
    r".*/jobs/state/ answer": "slurmrestd describes another answer than it gives",
    r".* answer (.*\.tres\..*\.(task|node) |.*\.cores_per_socket |.*\.rollups\[\]|\.instances\[\])": "it writes more",
}


def gaps(its, theirs, own, ours):
    """What slurmrestd takes and FLURM does not, and what FLURM tells and slurmrestd does not."""
    asked = {each["name"] for each in its.get("parameters", ())} - {each["name"] for each in own["parameters"]}
    taken = content_of(its.get("requestBody"), theirs) - content_of(own.get("requestBody"), ours)
    told = content_of(own["responses"]["200"], ours) - content_of(its["responses"]["200"], theirs)
    yield from (f"query {name}" for name in asked)
    yield from (f"body {place} {what}" for place, what in taken)
    yield from (f"answer {place} {what}" for place, what in told)


def test_the_descriptions_have_the_same_operations_keys_and_words(site):
    theirs, ours = (door.ask("GET", "/openapi/v3").json for door in (site.theirs(), site.ours()))
    found = set()
    for path, methods in ((path, each) for path, each in theirs["paths"].items() if "openapi" not in path):
        _, area, _, rest = path.split("/", 3)
        for method, its in methods.items():
            own = ours["paths"][path][method]
            assert own["operationId"] == its["operationId"]
            found |= {f"{method} /{area}/{rest} {gap}" for gap in gaps(its, theirs, own, ours)}
    assert sorted(each for each in found if not any(re.match(why, each) for why in EXPLAINED)) == []
