"""Tests of input that portals and workflow tools send to slurmrestd, although its specification does not allow it."""

import contextlib
import functools
import time

import pytest

from flurm.bridge.nodes import inherited_options
from flurm.rest.request_context import ApiError, RequestContext
from flurm.rest.tables import filters, registry
from flurm.rest.tables.job_requests import BATCH_JOB, JOB_DESCRIPTION, apply_sbatch_defaults
from flurm.rest.tables.nodes import NODE_UPDATE
from flurm.rest.tables.partition_updates import PARTITION_UPDATE
from flurm.rest.tables.reservations import RESERVATION_UPDATE
from protocol.constants import INFINITE, MEM_PER_CPU, NICE_OFFSET, NO_VAL, TaskDistribution
from tests.support.rest.server import OTHER, OWNER, SLURM, SLURMDB, USER, submit_body
from tests.support.waiting import wait_until

_DELETABLE = ("ACCOUNT", "ASSOCIATION", "QOS_RECORD", "USER_RECORD", "WCKEY")


def make_context() -> RequestContext:
    """Return a v0.0.45 conversion context whose accounting queries return nothing."""
    return RequestContext(45, lambda msg_type, cond: [])


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"memory_per_node": "4G"}, {"pn_min_memory": 4096}),
        ({"memory_per_node": "1500K"}, {"pn_min_memory": 2}),
        ({"memory_per_cpu": "1gb"}, {"pn_min_memory": MEM_PER_CPU | 1024}),
        ({"time_limit": -1}, {"time_limit": INFINITE}),
        ({"time_limit": {"set": True, "number": -1}}, {"time_limit": INFINITE}),
        ({"time_limit": 4294967295}, {"time_limit": INFINITE}),
        ({"nodes": [1, 2]}, {"min_nodes": 1, "max_nodes": 2}),
        ({"nodes": [2]}, {"min_nodes": 2, "max_nodes": 2}),
        ({"hold": "", "requeue": "", "reboot": ""}, {"priority": NO_VAL, "requeue": 0, "reboot": 0}),
        ({"begin_time": "", "deadline": ""}, {"begin_time": 0, "deadline": 0}),
        ({"requeue": "on", "contiguous": "Y", "reboot": "off"}, {"requeue": 1, "contiguous": 1, "reboot": 0}),
        ({"memory_per_node": 1536.5, "time_minimum": 0.4}, {"pn_min_memory": 1537, "time_min": 1}),
        ({"time_limit": {"set": True, "number": 7.5}}, {"time_limit": 8}),
        ({"memory_per_node": {"set": True}}, {"pn_min_memory": 0}),
        ({"begin_time": 2000000000.5}, {"begin_time": 2000000000}),
        ({"begin_time": "2000000000.0"}, {"begin_time": 2000000000}),
        ({"deadline": {"set": True, "number": 2000000000}}, {"deadline": 2000000000}),
        ({"environment": {"A": True, "B": None}}, {"environment": ["A=true", "B="]}),
        ({"distribution": "*:block:*"}, {"task_dist": TaskDistribution.BLOCK_BLOCK_CYCLIC}),
        ({"partition": ""}, {"partition": None}),
        ({"kill_warning_signal": ""}, {"warn_signal": 0}),
        ({"tasks": 2, "environment": ["A=1"]}, {"environment": ["A=1", "SLURM_NTASKS=2", "SLURM_NPROCS=2"]}),
    ],
    ids=str,
)
def test_job_description_is_parsed_like_slurmrestd(fields, expected):
    job = apply_sbatch_defaults(JOB_DESCRIPTION.read(fields, make_context()))
    assert {field: getattr(job, field) for field in expected} == expected


def test_path_may_contain_doubled_slash(server):
    for path in (f"/{SLURM}/ping", f"{SLURM}//ping", f"/{SLURMDB}/tres"):
        assert server.client().request("GET", path).status == 200, path
    assert server.client().request("DELETE", f"{SLURM}/job//").status == 404


def test_exit_code_filter_takes_displayed_value():
    assert filters.JOBS.read({"exit_code": "3"}, make_context()).exitcode == 3 << 8


def test_a_held_job_is_found_by_its_submit_time(server):
    since_s, job_id = int(time.time()) - 9, server.submit(hold=True)

    def query_job_ids(query):
        return [job["job_id"] for job in server.client().request("GET", f"{SLURMDB}/{query}").json["jobs"]]

    wait_until(lambda: query_job_ids(f"job/{job_id}"), 60)
    assert query_job_ids(f"jobs?submit_time={since_s}") == [job_id]
    assert query_job_ids(f"jobs?start_time={since_s}&usage_time_as_submit_time=true") == [job_id]
    assert query_job_ids(f"jobs?start_time={since_s}") == []


def test_user_with_default_account_can_be_added_before_association(server):
    send, user = server.client().request, {"users": [{"name": "bin", "default": {"account": "root"}}]}
    for _ in range(2):
        response = send("POST", f"{SLURMDB}/users", user)
        assert response.status == 200
        assert "no association yet" in response.json["warnings"][0]["description"]
    assert send("POST", f"{SLURMDB}/associations", {"associations": [{"account": "root", "user": "bin"}]}).status == 200
    assert send("GET", f"{SLURMDB}/user/bin?with_assocs=true").json["users"][0]["default"]["account"] == "root"
    assert send("POST", f"{SLURMDB}/users", {"users": [{"name": "bin", "default": {"account": "other"}}]}).status == 422


def test_adding_user_to_missing_account_is_an_error(server):
    def add(*accounts):
        body = {"association_condition": {"accounts": accounts, "users": ["sys"]}}
        return server.client().request("POST", f"{SLURMDB}/users_association", body)

    for accounts in (["typo"], ["root", "typo"]):
        assert [error["description"] for error in add(*accounts).json["errors"]] == ["there is no account 'typo'"]
    assert [add("Root").status, add("root").status] == [200, 200]


@pytest.mark.parametrize(
    "schema", [JOB_DESCRIPTION, NODE_UPDATE, PARTITION_UPDATE, RESERVATION_UPDATE], ids=lambda s: s.name
)
def test_an_empty_list_changes_nothing(schema):
    for row in schema.rows_in(45):
        if row.codec.schema(45, {}).get("type") == "array":
            fields = functools.reduce(lambda inner, key: {key: inner}, reversed(row.key.split(".")), [])
            assert schema.read(fields, make_context()) == schema.factory(), row.key


def test_empty_string_clears_features():
    assert NODE_UPDATE.read({"features": ""}, make_context()).features == ""


@pytest.mark.parametrize("name", filters.__all__)
def test_blank_filter_excludes_nothing(name):
    schema = getattr(filters, name)
    blank_is_meaningful = {"user", "partition"} if schema is filters.ASSOCIATIONS else set()
    for key in {row.key for row in schema.rows} - blank_is_meaningful:
        with contextlib.suppress(ApiError):
            cond = schema.read({key: ""}, make_context())
            for field in cond.__struct_fields__:
                if field.endswith(("_list", "_start", "_end")) and not field.startswith("has_"):
                    assert not getattr(cond, field), key


def test_query_flag_is_on_without_value_and_off_with_empty_value(server):
    def has_associations(query):
        return bool(
            server.client().request("GET", f"{SLURMDB}/account/root?{query}").json["accounts"][0]["associations"]
        )

    assert [has_associations(item) for item in ("with_assocs", "with_assocs=")] == [True, False]


def test_a_blank_filter_cancels_no_job(server):
    job_id = server.submit(hold=True)
    for blank in ({"job_name": ""}, {"account": ""}, {"nodes": []}):
        assert server.client().request("DELETE", f"{SLURM}/jobs", {"user_name": USER} | blank).status == 422
    assert server.job(job_id)["job_state"] == ["PENDING"]


def test_comma_separated_names_add_several_users(server):
    body = {"association_condition": {"accounts": "root", "users": "games,man"}}
    assert server.client().request("POST", f"{SLURMDB}/users_association", body).status == 200
    assert {"games", "man"} <= {
        item["name"] for item in server.client().request("GET", f"{SLURMDB}/users").json["users"]
    }


def test_coordinator_omitted_from_nonempty_list_is_removed(server):
    send = server.client().request
    send("POST", f"{SLURMDB}/users", {"users": [{"name": "lp"}, {"name": "mail"}]})

    def set_coordinators(*names):
        """Post a coordinator list and return (resulting coordinators, number of warnings)."""
        account = {"name": "led", "coordinators": [{"name": name} for name in names]}
        warnings = send("POST", f"{SLURMDB}/accounts", {"accounts": [account]}).json["warnings"]
        coordinators = send("GET", f"{SLURMDB}/account/led?with_coords").json["accounts"][0]["coordinators"]
        return [item["name"] for item in coordinators], len(warnings)

    assert [set_coordinators("lp", "mail"), set_coordinators("mail"), set_coordinators()] == [
        (["lp", "mail"], 0),
        (["mail"], 0),
        (["mail"], 1),
    ]


def test_external_job_flag_is_rejected_by_name(server):
    response = server.client().request("POST", f"{SLURM}/job/submit", {"job": {"flags": ["EXTERNAL_JOB"]}})
    assert (response.status, "EXTERNAL_JOB" in response.json["errors"][0]["description"]) == (501, True)


@pytest.mark.parametrize(("value", "expected"), [(10, 10), (0, 0), (-5, -5), (NICE_OFFSET + 10, 10)])
def test_site_factor_is_offset_exactly_once(value, expected):
    assert JOB_DESCRIPTION.read({"site_factor": value}, make_context()).site_factor == NICE_OFFSET + expected


def test_hold_false_does_not_give_operator_job_top_priority(server):
    plain, not_held = (server.submit(OWNER, begin_time=2000000000, **extra) for extra in ({}, {"hold": False}))
    assert server.job(not_held)["priority"]["number"] <= server.job(plain)["priority"]["number"]
    assert not server.job(not_held)["priority"]["infinite"]


@pytest.mark.parametrize("frequency", ["2400000", "Low-High:OnDemand", "Performance"])
def test_steps_inherit_cpu_and_accounting_frequency(server, frequency):
    job_id = server.submit(hold=True, cpu_frequency=frequency, account_gather_frequency="task=10")
    env = inherited_options.option_variables(server.application.system.env.published.cluster.jobs[job_id].spec)
    assert env == {"SLURM_CPU_FREQ_REQ": frequency, "SLURM_ACCTG_FREQ": "task=10"}


def test_new_user_gets_default_wckey(server):
    send = server.client().request
    assert send("POST", f"{SLURMDB}/users", {"users": [{"name": "news", "default": {"wckey": "k"}}]}).status == 200
    assert send("GET", f"{SLURMDB}/user/news?with_wckeys").json["users"][0]["default"]["wckey"] == "k"


def test_ignored_fields_give_warnings(server):
    def warning_sources(path, body):
        response = server.client().request("POST", path, body)
        assert response.status == 200, response.text
        return {warning["source"] for warning in response.json["warnings"]}

    job = f"{SLURM}/job/{server.submit(hold=True)}"
    immutable = {"script": "#!/bin/sh", "environment": ["A=1"], "argv": ["a"], "array": "1-3", "flags": ["SPREAD_JOB"]}
    assert warning_sources(job, immutable | {"rlimits": {"cpu": 5}, "comment": "c"}) == {*immutable, "rlimits/cpu"}
    assert not warning_sources(
        job, {"script": "", "environment": [], "immediate": False, "rlimits": {"cpu": {"set": False}}}
    )
    ignored = {"immediate": True, "job_id": 7, "x11": ["BATCH_NODE"], "clusters": "other", "selinux_context": "u:r:t"}
    assert warning_sources(f"{SLURM}/job/submit", submit_body(**ignored)) == {*ignored}
    partition = {"name": "secret", "maximums": {"shares": 2}, "suspend_time": 600}
    assert warning_sources(f"{SLURM}/partitions", {"partitions": [partition]}) == {"maximums/shares", "suspend_time"}
    assert warning_sources(f"{SLURM}/node/n1", {"name": ["n2"], "comment": "c"}) == {"name"}
    assert warning_sources(f"{SLURMDB}/users", {"users": [{"name": "uucp", "default": {"qos": 1}}]}) == {"default/qos"}
    reservation = {"name": "idle", "users": ["root"], "node_list": ["n2"], "start_time": int(time.time()) + 9**6}
    reservation |= {"duration": 5, "purge_completed": {"time": 60}}
    assert warning_sources(f"{SLURM}/reservation", reservation) == {"purge_completed/time"}
    assert not warning_sources(f"{SLURM}/reservation", reservation | {"flags": ["PURGE_COMP"]})
    server.client().request("DELETE", f"{SLURM}/reservation/idle")


@pytest.mark.parametrize(
    ("fields", "variable"),
    [
        ({"tres_per_task": "gres/gpu:1"}, "SLURM_TRES_PER_TASK=gres/gpu:1"),
        ({"tres_per_task": "cpu=2,gpu:a100:1"}, "SLURM_TRES_PER_TASK=gres/gpu:a100:1"),
        ({"tres_per_task": "gres/gpu=1"}, "SLURM_GPUS_PER_TASK=1"),
        ({"distribution_plane_size": 2}, "SLURM_DISTRIBUTION=plane"),
        ({"distribution_plane_size": 2, "distribution": "cyclic"}, "SLURM_DISTRIBUTION=cyclic"),
    ],
    ids=str,
)
def test_task_layout_is_exported_to_steps(fields, variable):
    assert (
        variable
        in apply_sbatch_defaults(JOB_DESCRIPTION.read(fields | {"environment": ["A=1"]}, make_context())).environment
    )


@pytest.mark.parametrize(
    ("fields", "tasks"),
    [
        ({}, 2),
        ({"nodes": "3"}, 6),
        ({"tasks": 4}, 4),
        ({"tasks_per_node": 4}, NO_VAL),
        ({"tres_per_job": "gpu:2"}, NO_VAL),
    ],
    ids=str,
)
def test_ntasks_per_tres_alone_implies_one_gpu_per_node(fields, tasks):
    assert (
        apply_sbatch_defaults(JOB_DESCRIPTION.read(fields | {"ntasks_per_tres": 2}, make_context())).num_tasks == tasks
    )


@pytest.mark.parametrize(
    ("schema", "fields"),
    [
        (BATCH_JOB, {"end_time": 2000000000}),
        (JOB_DESCRIPTION, {"end_time": 2000000000}),
        (BATCH_JOB, {"hetjob_group": 1}),
        (NODE_UPDATE, {"reason_uid": OTHER}),
        *((getattr(registry, name), {"flags": ["DELETED"]}) for name in _DELETABLE),
    ],
    ids=lambda item: getattr(item, "name", None),
)
def test_parser_warns_about_ignored_fields(schema, fields):
    context = make_context()
    record = schema.read(fields, context)
    assert [warning.source for warning in context.warnings] == [*fields]
    assert "flags" not in fields or not record.flags


def test_qos_can_be_read_and_deleted_by_id(server):
    send = server.client().request
    assert send("POST", f"{SLURMDB}/qos", {"qos": [{"name": "counted"}]}).status == 200
    (qos,) = send("GET", f"{SLURMDB}/qos/counted").json["qos"]
    assert send("GET", f"{SLURMDB}/qos/{qos['id']}").json["qos"] == [qos]
    assert send("DELETE", f"{SLURMDB}/qos/{qos['id']}").json["removed_qos"] == ["counted"]


def test_single_association_query_reports_multiple_matches(server):
    send = server.client().request
    assert "narrow it to one" in send("GET", f"{SLURMDB}/association?account=root").text
    assert not send("GET", f"{SLURMDB}/association?account=root&user=").json["warnings"]


def test_omitting_coordinated_account_warns_that_user_remains_coordinator(server):
    send = server.client().request
    assert send("POST", f"{SLURMDB}/accounts", {"accounts": [{"name": "kept"}, {"name": "dropped"}]}).status == 200
    for accounts, count in ((["kept", "dropped"], 0), (["kept"], 1)):
        user = {"name": "lp", "coordinators": [{"name": item} for item in accounts]}
        warnings = send("POST", f"{SLURMDB}/users", {"users": [user]}).json["warnings"]
        assert ["remains a coordinator of dropped" in item["description"] for item in warnings] == [True] * count


@pytest.mark.parametrize("extra", [{}, {"flags": ["DAILY"]}, {"core_count": 2}])
def test_posting_back_listed_reservation_changes_nothing(server, extra):
    send = server.client().request
    created = {
        "name": "back",
        "node_list": ["n1"],
        "users": ["root"],
        "start_time": int(time.time()) + 9**6,
        "duration": 5,
    }
    assert send("POST", f"{SLURM}/reservation", created | extra).status == 200
    try:
        (original,) = (listing := send("GET", f"{SLURM}/reservation/back").json)["reservations"]
        response = send("POST", f"{SLURM}/reservations", listing)
        assert (response.status, response.json["warnings"]) == (200, []), response.text
        assert send("GET", f"{SLURM}/reservation/back").json["reservations"] == [original]
        assert send("POST", f"{SLURM}/reservation", original | {"users": OTHER}).status == 200
        assert send("GET", f"{SLURM}/reservation/back").json["reservations"] == [original | {"users": OTHER}]
    finally:
        send("DELETE", f"{SLURM}/reservation/back")


def test_cpus_in_tres_per_task_set_cpus_per_task(server):
    assert server.job(server.submit(hold=True, tres_per_task="cpu=2"))["cpus_per_task"]["number"] == 2


@pytest.mark.parametrize("key", ["cpus_per_tres", "memory_per_tres"])
def test_amounts_per_gpu_without_a_gpu_get_a_warning(server, key):
    response = server.client().request("POST", f"{SLURM}/job/submit", submit_body(hold=True, **{key: "gres/gpu:2"}))
    assert [item["source"] for item in response.json["warnings"]] == [key]


@pytest.mark.parametrize("key", ["tasks_per_node", "cpus_per_task", "distribution_plane_size"])
def test_zero_count_is_not_exported_because_srun_rejects_it(key):
    job = apply_sbatch_defaults(JOB_DESCRIPTION.read({key: 0, "environment": ["A=1"]}, make_context()))
    assert job.environment == ["A=1"]


@pytest.mark.parametrize("zero", [0, "0", {"set": True}], ids=str)
def test_zero_time_limit_gives_default_and_warning(server, zero):
    response = server.client().request("POST", f"{SLURM}/job/submit", submit_body(hold=True, time_limit=zero)).json
    assert server.job(response["job_id"])["time_limit"] == server.job(server.submit(hold=True))["time_limit"]
    assert [warning["source"] for warning in response["warnings"]] == ["time_limit"]
