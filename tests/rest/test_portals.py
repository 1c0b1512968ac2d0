"""What portals and workflow tools send to slurmrestd, beside what its description asks for."""

from __future__ import annotations

import contextlib
import functools
import time

import pytest

from flurm.bridge.nodes import for_srun
from flurm.rest.scene import Failure, Scene
from flurm.rest.tables import filters, registry
from flurm.rest.tables.descriptions import BATCH_JOB, DESCRIPTION, completed
from flurm.rest.tables.nodes import NODE_UPDATE
from flurm.rest.tables.partition_changes import PARTITION_CHANGE
from flurm.rest.tables.reservations import RESERVATION_UPDATE
from protocol.constants import INFINITE, MEM_PER_CPU, NICE_OFFSET, NO_VAL, TaskDistribution
from tests.application.controllers import until
from tests.rest.served import OTHER, OWNER, SLURM, SLURMDB, USER, submission

_DELETABLE = ("ACCOUNT", "ASSOCIATION", "QOS_RECORD", "USER_RECORD", "WCKEY")


def scene() -> Scene:
    return Scene(45, lambda number, cond: [])


@pytest.mark.parametrize(
    ("given", "asked"),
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
def test_a_job_is_read_as_by_slurmrestd(given, asked):
    job = completed(DESCRIPTION.read(given, scene()))
    assert {field: getattr(job, field) for field in asked} == asked


def test_a_path_may_have_a_slash_too_many(served):
    for path in (f"/{SLURM}/ping", f"{SLURM}//ping", f"/{SLURMDB}/tres"):
        assert served.door().ask("GET", path).status == 200, path
    assert served.door().ask("DELETE", f"{SLURM}/job//").status == 404


def test_the_history_is_asked_for_an_exit_code_as_it_shows_it():
    assert filters.JOBS.read({"exit_code": "3"}, scene()).exitcode == 3 << 8


def test_a_held_job_is_found_by_its_submit_time(served):
    since_s, job_id = int(time.time()) - 9, served.submit(hold=True)

    def found(query):
        return [each["job_id"] for each in served.door().ask("GET", f"{SLURMDB}/{query}").json["jobs"]]

    until(lambda: found(f"job/{job_id}"), 60)
    assert found(f"jobs?submit_time={since_s}") == [job_id]
    assert found(f"jobs?start_time={since_s}&usage_time_as_submit_time=true") == [job_id]
    assert found(f"jobs?start_time={since_s}") == []


def test_a_user_with_a_default_account_is_added_before_his_association(served):
    ask, user = served.door().ask, {"users": [{"name": "bin", "default": {"account": "root"}}]}
    for _ in range(2):
        answer = ask("POST", f"{SLURMDB}/users", user)
        assert answer.status == 200
        assert "no association yet" in answer.json["warnings"][0]["description"]
    assert ask("POST", f"{SLURMDB}/associations", {"associations": [{"account": "root", "user": "bin"}]}).status == 200
    assert ask("GET", f"{SLURMDB}/user/bin?with_assocs=true").json["users"][0]["default"]["account"] == "root"
    assert ask("POST", f"{SLURMDB}/users", {"users": [{"name": "bin", "default": {"account": "other"}}]}).status == 422


def test_nobody_seems_to_be_added_to_an_account_that_there_is_not(served):
    def add(*accounts):
        body = {"association_condition": {"accounts": accounts, "users": ["sys"]}}
        return served.door().ask("POST", f"{SLURMDB}/users_association", body)

    for accounts in (["typo"], ["root", "typo"]):
        assert [each["description"] for each in add(*accounts).json["errors"]] == ["there is no account 'typo'"]
    assert [add("Root").status, add("root").status] == [200, 200]


@pytest.mark.parametrize(
    "shape", [DESCRIPTION, NODE_UPDATE, PARTITION_CHANGE, RESERVATION_UPDATE], ids=lambda s: s.name
)
def test_an_empty_list_changes_nothing(shape):
    for row in shape.rows_in(45):
        if row.kind.schema(45, {}).get("type") == "array":
            given = functools.reduce(lambda inner, key: {key: inner}, reversed(row.key.split(".")), [])
            assert shape.read(given, scene()) == shape.make(), row.key


def test_an_empty_text_takes_features_away():
    assert NODE_UPDATE.read({"features": ""}, scene()).features == ""


@pytest.mark.parametrize("name", filters.__all__)
def test_a_blank_filter_chooses_nothing_out(name):
    shape = getattr(filters, name)
    own = {"user", "partition"} if shape is filters.ASSOCIATIONS else set()
    for key in {row.key for row in shape.rows} - own:
        with contextlib.suppress(Failure):
            cond = shape.read({key: ""}, scene())
            for field in cond.__struct_fields__:
                if field.endswith(("_list", "_start", "_end")) and not field.startswith("has_"):
                    assert not getattr(cond, field), key


def test_a_switch_is_on_without_a_value_and_off_with_an_empty_one(served):
    def has_associations(query):
        return bool(served.door().ask("GET", f"{SLURMDB}/account/root?{query}").json["accounts"][0]["associations"])

    assert [has_associations(each) for each in ("with_assocs", "with_assocs=")] == [True, False]


def test_a_blank_filter_cancels_no_job(served):
    job_id = served.submit(hold=True)
    for blank in ({"job_name": ""}, {"account": ""}, {"nodes": []}):
        assert served.door().ask("DELETE", f"{SLURM}/jobs", {"user_name": USER} | blank).status == 422
    assert served.job(job_id)["job_state"] == ["PENDING"]


def test_names_with_commas_are_several_users(served):
    body = {"association_condition": {"accounts": "root", "users": "games,man"}}
    assert served.door().ask("POST", f"{SLURMDB}/users_association", body).status == 200
    assert {"games", "man"} <= {each["name"] for each in served.door().ask("GET", f"{SLURMDB}/users").json["users"]}


def test_a_coordinator_who_is_no_longer_listed_is_none(served):
    ask = served.door().ask
    ask("POST", f"{SLURMDB}/users", {"users": [{"name": "lp"}, {"name": "mail"}]})

    def after(*names):
        account = {"name": "led", "coordinators": [{"name": name} for name in names]}
        warnings = ask("POST", f"{SLURMDB}/accounts", {"accounts": [account]}).json["warnings"]
        found = ask("GET", f"{SLURMDB}/account/led?with_coords").json["accounts"][0]["coordinators"]
        return [each["name"] for each in found], len(warnings)

    assert [after("lp", "mail"), after("mail"), after()] == [(["lp", "mail"], 0), (["mail"], 0), (["mail"], 1)]


def test_an_external_job_is_refused_by_name(served):
    answer = served.door().ask("POST", f"{SLURM}/job/submit", {"job": {"flags": ["EXTERNAL_JOB"]}})
    assert (answer.status, "EXTERNAL_JOB" in answer.json["errors"][0]["description"]) == (501, True)


@pytest.mark.parametrize(("given", "meant"), [(10, 10), (0, 0), (-5, -5), (NICE_OFFSET + 10, 10)])
def test_a_site_factor_does_not_take_a_jobs_priority_away(given, meant):
    assert DESCRIPTION.read({"site_factor": given}, scene()).site_factor == NICE_OFFSET + meant


def test_an_operators_job_that_is_not_held_does_not_pass_all_others(served):
    plain, not_held = (served.submit(OWNER, begin_time=2000000000, **more) for more in ({}, {"hold": False}))
    assert served.job(not_held)["priority"]["number"] <= served.job(plain)["priority"]["number"]
    assert not served.job(not_held)["priority"]["infinite"]


@pytest.mark.parametrize("frequency", ["2400000", "Low-High:OnDemand", "Performance"])
def test_steps_are_told_the_frequencies_of_their_job(served, frequency):
    job_id = served.submit(hold=True, cpu_frequency=frequency, account_gather_frequency="task=10")
    told = for_srun.variables(served.application.system.env.published.cluster.jobs[job_id].spec)
    assert told == {"SLURM_CPU_FREQ_REQ": frequency, "SLURM_ACCTG_FREQ": "task=10"}


def test_a_new_user_gets_the_key_that_is_his_default(served):
    ask = served.door().ask
    assert ask("POST", f"{SLURMDB}/users", {"users": [{"name": "news", "default": {"wckey": "k"}}]}).status == 200
    assert ask("GET", f"{SLURMDB}/user/news?with_wckeys").json["users"][0]["default"]["wckey"] == "k"


def test_a_key_without_effect_gets_a_warning(served):
    def warned(path, body):
        answer = served.door().ask("POST", path, body)
        assert answer.status == 200, answer.text
        return {each["source"] for each in answer.json["warnings"]}

    job = f"{SLURM}/job/{served.submit(hold=True)}"
    fixed = {"script": "#!/bin/sh", "environment": ["A=1"], "argv": ["a"], "array": "1-3", "flags": ["SPREAD_JOB"]}
    assert warned(job, fixed | {"rlimits": {"cpu": 5}, "comment": "c"}) == {*fixed, "rlimits/cpu"}
    assert not warned(job, {"script": "", "environment": [], "immediate": False, "rlimits": {"cpu": {"set": False}}})
    idle = {"immediate": True, "job_id": 7, "x11": ["BATCH_NODE"], "clusters": "other", "selinux_context": "u:r:t"}
    assert warned(f"{SLURM}/job/submit", submission(**idle)) == {*idle}
    partition = {"name": "secret", "maximums": {"shares": 2}, "suspend_time": 600}
    assert warned(f"{SLURM}/partitions", {"partitions": [partition]}) == {"maximums/shares", "suspend_time"}
    assert warned(f"{SLURM}/node/n1", {"name": ["n2"], "comment": "c"}) == {"name"}
    assert warned(f"{SLURMDB}/users", {"users": [{"name": "uucp", "default": {"qos": 1}}]}) == {"default/qos"}
    later = {"name": "idle", "users": ["root"], "node_list": ["n2"], "start_time": int(time.time()) + 9**6}
    later |= {"duration": 5, "purge_completed": {"time": 60}}
    assert warned(f"{SLURM}/reservation", later) == {"purge_completed/time"}
    assert not warned(f"{SLURM}/reservation", later | {"flags": ["PURGE_COMP"]})
    served.door().ask("DELETE", f"{SLURM}/reservation/idle")


@pytest.mark.parametrize(
    ("given", "told"),
    [
        ({"tres_per_task": "gres/gpu:1"}, "SLURM_TRES_PER_TASK=gres/gpu:1"),
        ({"tres_per_task": "cpu=2,gpu:a100:1"}, "SLURM_TRES_PER_TASK=gres/gpu:a100:1"),
        ({"tres_per_task": "gres/gpu=1"}, "SLURM_GPUS_PER_TASK=1"),
        ({"distribution_plane_size": 2}, "SLURM_DISTRIBUTION=plane"),
        ({"distribution_plane_size": 2, "distribution": "cyclic"}, "SLURM_DISTRIBUTION=cyclic"),
    ],
    ids=str,
)
def test_steps_are_told_how_the_tasks_of_their_job_are_laid_out(given, told):
    assert told in completed(DESCRIPTION.read(given | {"environment": ["A=1"]}, scene())).environment


@pytest.mark.parametrize(
    ("given", "tasks"),
    [
        ({}, 2),
        ({"nodes": "3"}, 6),
        ({"tasks": 4}, 4),
        ({"tasks_per_node": 4}, NO_VAL),
        ({"tres_per_job": "gpu:2"}, NO_VAL),
    ],
    ids=str,
)
def test_tasks_per_gpu_alone_ask_for_a_gpu_on_each_node(given, tasks):
    assert completed(DESCRIPTION.read(given | {"ntasks_per_tres": 2}, scene())).num_tasks == tasks


@pytest.mark.parametrize(
    ("shape", "given"),
    [
        (BATCH_JOB, {"end_time": 2000000000}),
        (DESCRIPTION, {"end_time": 2000000000}),
        (BATCH_JOB, {"hetjob_group": 1}),
        (NODE_UPDATE, {"reason_uid": OTHER}),
        *((getattr(registry, name), {"flags": ["DELETED"]}) for name in _DELETABLE),
    ],
    ids=lambda each: getattr(each, "name", None),
)
def test_what_is_passed_over_is_told(shape, given):
    told = scene()
    record = shape.read(given, told)
    assert [each.source for each in told.warnings] == [*given]
    assert "flags" not in given or not record.flags


def test_a_qos_is_found_and_removed_by_its_number(served):
    ask = served.door().ask
    assert ask("POST", f"{SLURMDB}/qos", {"qos": [{"name": "counted"}]}).status == 200
    (qos,) = ask("GET", f"{SLURMDB}/qos/counted").json["qos"]
    assert ask("GET", f"{SLURMDB}/qos/{qos['id']}").json["qos"] == [qos]
    assert ask("DELETE", f"{SLURMDB}/qos/{qos['id']}").json["removed_qos"] == ["counted"]


def test_who_asks_for_one_association_is_told_that_there_are_several(served):
    ask = served.door().ask
    assert "narrow it to one" in ask("GET", f"{SLURMDB}/association?account=root").text
    assert not ask("GET", f"{SLURMDB}/association?account=root&user=").json["warnings"]


def test_a_user_who_is_listed_without_an_account_that_he_coordinates_is_told_that_he_still_does(served):
    ask = served.door().ask
    assert ask("POST", f"{SLURMDB}/accounts", {"accounts": [{"name": "kept"}, {"name": "dropped"}]}).status == 200
    for accounts, count in ((["kept", "dropped"], 0), (["kept"], 1)):
        user = {"name": "lp", "coordinators": [{"name": each} for each in accounts]}
        warnings = ask("POST", f"{SLURMDB}/users", {"users": [user]}).json["warnings"]
        assert ["remains a coordinator of dropped" in each["description"] for each in warnings] == [True] * count


@pytest.mark.parametrize("what", [{}, {"flags": ["DAILY"]}, {"core_count": 2}])
def test_reservations_that_are_sent_back_stay_as_they_are(served, what):
    ask = served.door().ask
    made = {
        "name": "back",
        "node_list": ["n1"],
        "users": ["root"],
        "start_time": int(time.time()) + 9**6,
        "duration": 5,
    }
    assert ask("POST", f"{SLURM}/reservation", made | what).status == 200
    try:
        (was,) = (listed := ask("GET", f"{SLURM}/reservation/back").json)["reservations"]
        answer = ask("POST", f"{SLURM}/reservations", listed)
        assert (answer.status, answer.json["warnings"]) == (200, []), answer.text
        assert ask("GET", f"{SLURM}/reservation/back").json["reservations"] == [was]
        assert ask("POST", f"{SLURM}/reservation", was | {"users": OTHER}).status == 200
        assert ask("GET", f"{SLURM}/reservation/back").json["reservations"] == [was | {"users": OTHER}]
    finally:
        ask("DELETE", f"{SLURM}/reservation/back")


def test_cpus_among_the_resources_of_a_task_are_asked_for(served):
    assert served.job(served.submit(hold=True, tres_per_task="cpu=2"))["cpus_per_task"]["number"] == 2


@pytest.mark.parametrize("key", ["cpus_per_tres", "memory_per_tres"])
def test_amounts_per_gpu_without_a_gpu_get_a_warning(served, key):
    answer = served.door().ask("POST", f"{SLURM}/job/submit", submission(hold=True, **{key: "gres/gpu:2"}))
    assert [each["source"] for each in answer.json["warnings"]] == [key]


@pytest.mark.parametrize("key", ["tasks_per_node", "cpus_per_task", "distribution_plane_size"])
def test_a_count_of_zero_is_not_told_to_srun_which_would_refuse_it(key):
    job = completed(DESCRIPTION.read({key: 0, "environment": ["A=1"]}, scene()))
    assert job.environment == ["A=1"]


@pytest.mark.parametrize("zero", [0, "0", {"set": True}], ids=str)
def test_a_new_job_with_a_time_limit_of_zero_gets_the_usual_one_and_a_warning(served, zero):
    answer = served.door().ask("POST", f"{SLURM}/job/submit", submission(hold=True, time_limit=zero)).json
    assert served.job(answer["job_id"])["time_limit"] == served.job(served.submit(hold=True))["time_limit"]
    assert [each["source"] for each in answer["warnings"]] == ["time_limit"]
