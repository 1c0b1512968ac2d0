"""Tests of submitting, viewing and changing jobs through the web UI, with a real controller and node."""

import contextlib
import os
import re
import sys
from types import SimpleNamespace

import pytest
from starlette.datastructures import ImmutableMultiDict

from flurm.client.errors import CommandError
from flurm.client.options import Argument, UsageError
from flurm.client.sbatch.options import OPTIONS
from flurm.web.pages import submit
from protocol.auth import Signer
from protocol.constants import JobState, MessageType
from protocol.errno import Errno
from protocol.extensions import encode_request
from protocol.job_output import JobOutputRequest
from protocol.messages import NodeInfoRequest
from tests.support.controller.in_process import running_controller
from tests.support.faults.daemons import BASE_STATE_MASK, Daemons, RpcClient, RpcRejectedError
from tests.support.web.harness import WebClient, token_of
from tests.support.web.user_actions import CURRENT_USER, await_page_text, log_in_as, submit_form
from tests.thorough import thorough_only


@pytest.fixture(scope="module")
def cluster():
    os.environ["OF_THE_CONTROLLER"] = "secret"
    try:
        with Daemons(min_job_age=3600) as cluster:
            cluster.wait_for_node()
            yield cluster
    finally:
        del os.environ["OF_THE_CONTROLLER"]


@pytest.fixture(scope="module")
def admin(cluster):
    """Return a client logged in as the user who runs the cluster."""
    return log_in_as(cluster, CURRENT_USER.pw_name)


def test_job_uses_directives_and_form_fields_but_not_controller_env(cluster, admin, tmp_path):
    script = "\ufeff#!/bin/sh\r\n#SBATCH -J lines -t 7 -c 2\r\n"
    script += 'echo "<b>$SLURM_CPUS_PER_TASK,$HOME,$A,$OF_THE_CONTROLLER."\r\nexit 3'
    job_id = submit_form(admin, tmp_path, script, time="9", options="--export=ALL,A=b --comment 'two words'")
    page = await_page_text(cluster, admin, f"/jobs/{job_id}", re.escape(f"<b>2,{CURRENT_USER.pw_dir},b,."))
    assert f"{tmp_path}/slurm-{job_id}.out" in page and "#SBATCH -J lines" in page
    await_page_text(cluster, admin, f"/jobs/{job_id}", "The job ended with exit status 3")
    job = cluster.client.jobs()[job_id]
    assert (job.name, job.time_limit, job.comment, job.user_id) == ("lines", 9, "two words", CURRENT_USER.pw_uid)


def test_form_takes_the_durations_and_sizes_of_the_command_line(cluster, admin, tmp_path):
    job_id = submit_form(admin, tmp_path, "true", time="2h", mem="0.25G", options="--hold --time-min 1h30m")
    job = cluster.client.jobs()[job_id]
    assert (job.time_limit, job.time_min, job.pn_min_memory) == (120, 90, 256)
    assert "a form such as 2h" in admin.post("/submit", {"script": "true", "time": "soon"}).text
    assert admin.post("/jobs", {"action": "cancel", "job": job_id}).status == 303


def test_script_paths_and_output_are_visible_only_to_owner_and_operators(cluster, admin, tmp_path):
    job_id = submit_form(admin, tmp_path, "echo $((6 * 7007)) # confidential")
    await_page_text(cluster, admin, f"/jobs/{job_id}", "42042")
    download = admin.get(f"/jobs/{job_id}/output")
    assert download.html.endswith("42042\n") and download.headers["Content-Disposition"].startswith("attachment")
    for other, status in ((WebClient(cluster.http_port), 401), (log_in_as(cluster, "nobody"), 403)):
        with other.events(f"/jobs/{job_id}") as events:
            page = other.get(f"/jobs/{job_id}").html + str([next(events), next(events)])
        assert "Only the job's owner and operators" in page
        assert not re.search(f"confidential|42042|{tmp_path.name}", page)
        assert other.get(f"/jobs/{job_id}/output").status == status
    other_job = submit_form(log_in_as(cluster, "nobody"), tmp_path, "true # of nobody", options="--hold")
    assert "of nobody" in admin.get(f"/jobs/{other_job}").text and cluster.client.jobs()[other_job].user_name in (
        None,
        "nobody",
    )


def test_running_job_streams_output_and_can_be_requeued_and_cancelled(cluster, admin, tmp_path):
    os.mkfifo(tmp_path / "go")
    script = "#!/bin/sh\n#SBATCH -e errors\necho one; echo wrong >&2; cat go; exec sleep 600"
    job_id = submit_form(admin, tmp_path, script)
    with admin.events(f"/jobs/{job_id}") as events:
        next(parts for kind, parts in events if kind == "parts" and "one</pre>" in parts.get("output", ""))
        (tmp_path / "go").write_text("two\n")
        next(parts for _, parts in events if "one\ntwo</pre>" in parts.get("output", ""))
    await_page_text(cluster, admin, f"/jobs/{job_id}", r"Memory [\d.]+ MiB of 200 MiB")
    await_page_text(cluster, admin, f"/jobs/{job_id}?stream=stderr", r"errors Download wrong")
    node = cluster.client.jobs()[job_id].batch_host
    await_page_text(cluster, admin, f"/nodes/{node}", f"Load average .* {job_id} script")
    assert admin.post("/jobs", {"action": "requeue", "job": job_id}).status == 303
    await_page_text(cluster, admin, f"/jobs/{job_id}", "pending .* Restarts 1")
    assert admin.post("/jobs", {"action": "cancel", "job": job_id}).status == 303
    assert cluster.wait_for_jobs({job_id})[job_id].job_state & BASE_STATE_MASK == JobState.CANCELLED


@thorough_only
def test_usage_is_shown_if_page_is_first_opened_after_job_ends(cluster, admin, tmp_path):
    job_id = submit_form(
        admin, tmp_path, f"until [ -s {cluster.spool}/slurmd/usage/$SLURM_JOB_ID ]; do sleep 0.1; done"
    )
    cluster.wait_for_jobs({job_id})
    await_page_text(cluster, admin, f"/jobs/{job_id}", r"completed .* CPUs [\d.]+ of 1 .* Memory [\d.]+ MiB of")
    node = cluster.client.request(MessageType.REQUEST_NODE_INFO, NodeInfoRequest()).node_array[0]
    other = RpcClient((node.node_addr, node.port), Signer(cluster.client.signer.key, 65534, 65534))
    with pytest.raises(RpcRejectedError) as error:
        other.request(MessageType.REQUEST_FORWARD_DATA, encode_request(JobOutputRequest(job_id, "usage", 0)))
    assert error.value.code == Errno.ESLURM_USER_ID_MISSING


def test_job_actions_work_for_owner_and_are_denied_to_others(cluster, admin, tmp_path):
    owner, other = log_in_as(cluster, "nobody"), log_in_as(cluster, "daemon")
    job_id = submit_form(owner, tmp_path, "true", options="--begin=now+1day --array=1-3")
    listing = owner.get(f"/?q={job_id}&user=nobody").html
    assert f'name="job" value="{job_id}_1-3"' in listing and 'name="job"' not in other.get("/?user=nobody").html
    for action in ("hold", "release", "requeue", "cancel"):
        refused = other.post("/jobs", {"action": action, "job": f"{job_id}_1-3"})
        assert (refused.status, f"Could not {action}" in refused.text) == (409, True)
        assert f"only its owner, a coordinator of its account or an operator may {action} it" in refused.text
        assert WebClient(cluster.http_port).post("/jobs", {"action": action, "job": job_id}).status == 401
    response = owner.post("/jobs", {"action": "hold", "job": f"{job_id}_1-3", "back": "/?user=nobody"})
    assert (response.headers["Location"], cluster.client.jobs()[job_id].priority) == ("/?user=nobody", 0)
    owner.post("/jobs", {"action": "release", "job": f"{job_id}_1-3"})
    assert cluster.client.jobs()[job_id].priority > 0
    partial = owner.post("/jobs", {"action": "cancel", "job": ["99999", "x\0", f"{job_id}_1-3"]})
    assert "Job 99999: Invalid job id specified." in partial.text and "succeeded for the other" in partial.text
    assert cluster.client.jobs()[job_id].job_state & BASE_STATE_MASK == JobState.CANCELLED


def test_hold_and_release_leave_the_running_jobs_of_a_selection_alone_and_say_so(cluster, admin, tmp_path):
    single = submit_form(admin, tmp_path, "sleep 600")
    await_page_text(cluster, admin, f"/jobs/{single}", "running")
    assert f"Job {single} has already started." in admin.post("/jobs", {"action": "hold", "job": single}).text
    assert cluster.client.jobs()[single].priority > 0
    admin.post("/jobs", {"action": "cancel", "job": single})

    array = submit_form(admin, tmp_path, "sleep 600", options="--array=1-3%1")
    await_page_text(cluster, admin, f"/jobs/{array}_1", "running")

    def held_by_state():
        jobs = (job for job in cluster.client.jobs().values() if job.array_job_id == array)
        return {(job.job_state & BASE_STATE_MASK, job.priority == 0) for job in jobs}

    for action, obstacle, is_held in (("hold", "has already started", True), ("release", "is not held", False)):
        text = admin.post("/jobs", {"action": action, "job": f"{array}_1-3"}).text
        assert f"Job {array}_1 {obstacle}." in text and "succeeded for the other" in text
        assert held_by_state() == {(JobState.RUNNING, False), (JobState.PENDING, is_held)}
    admin.post("/jobs", {"action": "cancel", "job": array})


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"script": " \n"}, "The script is empty"),
        ({"script": "#\0!\0"}, "NUL byte"),
        ({"script": "#SBATCH –time=1\ntrue"}, "Invalid directive found in batch script: –time=1"),
        ({"script": "#!/bin/sh\n#SBATCH -n1\n#SBATCH hetjob\ntrue"}, "Heterogeneous"),
        ({"time": "soon"}, "Invalid --time"),
        ({"partition": "none"}, "invalid partition specified: none"),
        ({"options": "--colour"}, "unrecognized option '--colour'"),
        ({"options": "--comment 'open"}, "No closing quotation"),
        ({"options": "train.sh"}, "“train.sh” is not an sbatch option"),
        ({"options": "--uid=0"}, "--uid is not supported in the web UI"),
        ({"options": "-w n[1-999999999999]"}, "nodelist"),
    ],
)
def test_rejected_submission_shows_error_and_keeps_input(cluster, admin, fields, message):
    before = cluster.client.jobs().keys()
    response = admin.post("/submit", {"script": "echo '</textarea>'", "job-name": "typed"} | fields)
    assert response.status == 400 and message in response.text
    assert 'value="typed"' in response.html and response.html.count("</textarea>") == 1
    assert cluster.client.jobs().keys() <= before


def test_form_sets_fault_tolerance_options(cluster, admin, tmp_path):
    assert 'name="stall-timeout"' in admin.get("/submit").html
    script = "#!/bin/sh\n#FLURM --retries=1 --fence --retry-on=3\ntrue"
    job_id = submit_form(admin, tmp_path, script, retries="2", fence="no", options="--retry-delay=1m")
    expected = "#FLURM --retries=2 --retry-on=3 --retry-delay=60s --no-fence"
    assert cluster.client.jobs()[job_id].system_comment == expected
    assert "for --retries: expected" in admin.post("/submit", {"script": "true", "retries": "x"}).text


def test_no_option_makes_controller_read_a_file(tmp_path):
    (secret := tmp_path / "secret").write_text("A=classified")
    caller = SimpleNamespace(uid=CURRENT_USER.pw_uid, gid=CURRENT_USER.pw_gid)
    for option in (candidate for candidate in OPTIONS if candidate.argument is not Argument.NONE):
        form = ImmutableMultiDict(script="true", options=f"--{option.longs[0]}={secret}")
        try:
            result = repr(submit.job_from_form(form, caller, 0))
        except (CommandError, UsageError) as error:
            result = str(error)
        assert "classified" not in result, option


@pytest.mark.parametrize(
    ("chdir", "suffix"), [("", ""), ("~/runs", "/runs"), ("runs", "/runs"), ("$HOME/runs", "/runs")]
)
def test_working_directory_is_relative_to_owner_home(chdir, suffix):
    with contextlib.chdir("/"):
        job = submit.job_from_form(
            ImmutableMultiDict(script="true", chdir=chdir), SimpleNamespace(uid=CURRENT_USER.pw_uid, gid=1), 0
        )
    assert (job.work_dir, job.script) == (CURRENT_USER.pw_dir + suffix, "#!/bin/sh\ntrue\n")


def job_from_form(**form):
    return submit.job_from_form(ImmutableMultiDict(form), SimpleNamespace(uid=CURRENT_USER.pw_uid, gid=1), 0)


@pytest.mark.parametrize(("options", "name"), [("", "other"), ("--ignore-pbs", "script")])
def test_pbs_directives_apply_unless_ignored(options, name):
    assert job_from_form(script="#!/bin/sh\n#PBS -N other\ntrue", options=options).name == name


def test_home_is_expanded_in_option_paths():
    job = job_from_form(script="true", options="-o ~/out -e $HOME/err")
    assert (job.std_out, job.std_err) == (f"{CURRENT_USER.pw_dir}/out", f"{CURRENT_USER.pw_dir}/err")


@pytest.mark.parametrize(("prefix", "indent"), [("#!/bin/bash\r\n", ""), ("", "    "), ("#!/bin/bash\r\n", "    ")])
def test_pasted_script_keeps_interpreter_and_directives(prefix, indent):
    job = job_from_form(
        script=prefix + "".join(f"{indent}{line}\r\n" for line in ("#!/bin/python3", "#SBATCH -c3", "pass"))
    )
    assert (job.script, job.cpus_per_task) == ("#!/bin/python3\n#SBATCH -c3\npass\n", 3)


@thorough_only
def test_srun_step_usage_counts_towards_job(cluster, admin, tmp_path):
    busy = "held = bytes(1) * (80 << 20)\nwhile True: pass"
    script = f"{sys.executable} -m flurm.cli.main srun -J busy {sys.executable} -c '{busy}'"
    job_id = submit_form(admin, tmp_path, script, mem="400M", options=f"--export=ALL,FLURM_CONF={cluster.config}")
    await_page_text(cluster, admin, f"/jobs/{job_id}", rf"Memory 1\d\d MiB of 400 MiB .* {job_id}\.0 busy")
    assert admin.post("/jobs", {"action": "cancel", "job": job_id}).status == 303


@thorough_only
def test_job_submit_plugin_message_is_shown(tmp_path):
    (plugin := tmp_path / "job_submit.lua").write_text(
        "function slurm_job_submit() slurm.log_user('<mind> your quota') return slurm.SUCCESS end\n"
        "function slurm_job_modify() return slurm.SUCCESS end\n"
    )
    plugin.chmod(0o644)
    with running_controller(tmp_path, job_submit_plugins="lua") as controller:
        client = WebClient(controller.config.http_port, token_of(controller.system.env, CURRENT_USER.pw_name))
        response = client.post("/submit", {"script": "true", "options": "--hold"})
    assert response.status == 201 and "Job 1 was submitted <mind> your quota" in response.text
