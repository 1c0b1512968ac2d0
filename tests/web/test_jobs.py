"""Jobs on a real controller and node: submitted, read and changed through the pages' forms."""

from __future__ import annotations

import contextlib
import os
import pwd
import re
import sys
from pathlib import Path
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
from protocol.job_output import OutputPiece
from protocol.messages import ForwardData, NodeInfoRequest, TokenRequest
from tests.application.controllers import running
from tests.faults.daemons import BASE_STATE, Client, Daemons, Refused
from tests.thorough import thorough_only
from tests.web.stage import PATIENCE_S, Visitor, token_of

ME = pwd.getpwuid(os.getuid())


@pytest.fixture(scope="module")
def cluster():
    os.environ["OF_THE_CONTROLLER"] = "secret"
    try:
        with Daemons(min_job_age=3600) as cluster:
            cluster.await_node()
            yield cluster
    finally:
        del os.environ["OF_THE_CONTROLLER"]


def logged_in(cluster, name: str) -> Visitor:
    token = cluster.client.ask(MessageType.REQUEST_AUTH_TOKEN, TokenRequest(3600, name)).token
    return Visitor(cluster.http_port, token)


@pytest.fixture(scope="module")
def me(cluster):
    return logged_in(cluster, ME.pw_name)


def submitted(visitor: Visitor, folder: Path, script: str, **fields: str) -> int:
    answer = visitor.post("/submit", {"script": script, "chdir": str(folder), "mem": "200M", **fields})
    assert answer.status == 303, answer.text
    return int(answer.headers["Location"].removeprefix("/jobs/"))


def page_with(cluster, visitor: Visitor, path: str, pattern: str) -> str:
    def shown():
        seen[:] = [visitor.get(path).text]
        return re.search(pattern, seen[0])

    seen = []
    with contextlib.suppress(AssertionError):
        cluster.await_that(pattern, shown, PATIENCE_S)
    assert re.search(pattern, seen[0]), seen[0]
    return seen[0]


def test_a_script_runs_as_its_lines_and_the_fields_say_and_with_nothing_of_the_controllers(cluster, me, tmp_path):
    script = "\ufeff#!/bin/sh\r\n#SBATCH -J lines -t 7 -c 2\r\n"
    script += 'echo "<b>$SLURM_CPUS_PER_TASK,$HOME,$A,$OF_THE_CONTROLLER."\r\nexit 3'
    job_id = submitted(me, tmp_path, script, time="9", options="--export=ALL,A=b --comment 'two words'")
    shown = page_with(cluster, me, f"/jobs/{job_id}", re.escape(f"<b>2,{ME.pw_dir},b,."))
    assert f"{tmp_path}/slurm-{job_id}.out" in shown and "#SBATCH -J lines" in shown
    page_with(cluster, me, f"/jobs/{job_id}", "The job ended with exit status 3")
    job = cluster.client.jobs()[job_id]
    assert (job.name, job.time_limit, job.comment, job.user_id) == ("lines", 9, "two words", ME.pw_uid)


def test_script_paths_and_output_are_for_the_owner_and_operators(cluster, me, tmp_path):
    job_id = submitted(me, tmp_path, "echo $((6 * 7007)) # confidential")
    page_with(cluster, me, f"/jobs/{job_id}", "42042")
    saved = me.get(f"/jobs/{job_id}/output")
    assert saved.html.endswith("42042\n") and saved.headers["Content-Disposition"].startswith("attachment")
    for other, refusal in ((Visitor(cluster.http_port), 401), (logged_in(cluster, "nobody"), 403)):
        with other.events(f"/jobs/{job_id}") as events:
            shown = other.get(f"/jobs/{job_id}").html + str([next(events), next(events)])
        assert "Only the job's owner and operators" in shown
        assert not re.search(f"confidential|42042|{tmp_path.name}", shown)
        assert other.get(f"/jobs/{job_id}/output").status == refusal
    others = submitted(logged_in(cluster, "nobody"), tmp_path, "true # of nobody", options="--hold")
    assert "of nobody" in me.get(f"/jobs/{others}").text and cluster.client.jobs()[others].user_name in (None, "nobody")


def test_output_and_usage_come_while_a_job_runs_and_it_is_requeued_and_cancelled(cluster, me, tmp_path):
    os.mkfifo(tmp_path / "go")
    script = "#!/bin/sh\n#SBATCH -e errors\necho one; echo wrong >&2; cat go; exec sleep 600"
    job_id = submitted(me, tmp_path, script)
    with me.events(f"/jobs/{job_id}") as events:
        next(parts for kind, parts in events if kind == "parts" and "one</pre>" in parts.get("output", ""))
        (tmp_path / "go").write_text("two\n")
        next(parts for _, parts in events if "one\ntwo</pre>" in parts.get("output", ""))
    page_with(cluster, me, f"/jobs/{job_id}", r"Memory [\d.]+ MiB of 200 MiB")
    page_with(cluster, me, f"/jobs/{job_id}?stream=stderr", r"errors Download wrong")
    node = cluster.client.jobs()[job_id].batch_host
    page_with(cluster, me, f"/nodes/{node}", f"Load average .* {job_id} script")
    assert me.post("/jobs", {"action": "requeue", "job": job_id}).status == 303
    page_with(cluster, me, f"/jobs/{job_id}", "pending .* Restarts 1")
    assert me.post("/jobs", {"action": "cancel", "job": job_id}).status == 303
    assert cluster.await_end({job_id})[job_id].job_state & BASE_STATE == JobState.CANCELLED


@thorough_only
def test_usage_is_shown_of_a_job_whose_page_is_first_opened_when_it_has_ended(cluster, me, tmp_path):
    job_id = submitted(me, tmp_path, f"until [ -s {cluster.spool}/slurmd/usage/$SLURM_JOB_ID ]; do sleep 0.1; done")
    cluster.await_end({job_id})
    page_with(cluster, me, f"/jobs/{job_id}", r"completed .* CPUs [\d.]+ of 1 .* Memory [\d.]+ MiB of")
    node = cluster.client.ask(MessageType.REQUEST_NODE_INFO, NodeInfoRequest()).node_array[0]
    other = Client((node.node_addr, node.port), Signer(cluster.client.signer.key, 65534, 65534))
    with pytest.raises(Refused) as refused:
        other.ask(MessageType.REQUEST_FORWARD_DATA, ForwardData(OutputPiece(job_id, "usage", 0).address))
    assert refused.value.code == Errno.ESLURM_USER_ID_MISSING


def test_who_may_holds_releases_and_cancels_and_who_may_not_is_told_so(cluster, me, tmp_path):
    owner, other = logged_in(cluster, "nobody"), logged_in(cluster, "daemon")
    job_id = submitted(owner, tmp_path, "true", options="--begin=now+1day --array=1-3")
    listed = owner.get(f"/?q={job_id}&user=nobody").html
    assert f'name="job" value="{job_id}_1-3"' in listed and 'name="job"' not in other.get("/?user=nobody").html
    for action in ("hold", "release", "requeue", "cancel"):
        refused = other.post("/jobs", {"action": action, "job": f"{job_id}_1-3"})
        assert (refused.status, f"Could not {action}" in refused.text) == (409, True)
        assert Visitor(cluster.http_port).post("/jobs", {"action": action, "job": job_id}).status == 401
    answer = owner.post("/jobs", {"action": "hold", "job": f"{job_id}_1-3", "back": "/?user=nobody"})
    assert (answer.headers["Location"], cluster.client.jobs()[job_id].priority) == ("/?user=nobody", 0)
    owner.post("/jobs", {"action": "release", "job": f"{job_id}_1-3"})
    assert cluster.client.jobs()[job_id].priority > 0
    partly = owner.post("/jobs", {"action": "cancel", "job": ["99999", "x\0", f"{job_id}_1-3"]})
    assert "Job 99999: Invalid job id specified." in partly.text and "succeeded for the other" in partly.text
    assert cluster.client.jobs()[job_id].job_state & BASE_STATE == JobState.CANCELLED


@pytest.mark.parametrize(
    ("fields", "said"),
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
def test_what_is_refused_is_said_and_nothing_typed_is_lost(cluster, me, fields, said):
    before = cluster.client.jobs().keys()
    answer = me.post("/submit", {"script": "echo '</textarea>'", "job-name": "typed"} | fields)
    assert answer.status == 400 and said in answer.text
    assert 'value="typed"' in answer.html and answer.html.count("</textarea>") == 1
    assert cluster.client.jobs().keys() <= before


def test_no_option_has_the_controller_read_a_file(tmp_path):
    (secret := tmp_path / "secret").write_text("A=classified")
    asker = SimpleNamespace(uid=ME.pw_uid, gid=ME.pw_gid)
    for option in (each for each in OPTIONS if each.argument is not Argument.NONE):
        form = ImmutableMultiDict(script="true", options=f"--{option.longs[0]}={secret}")
        try:
            told = repr(submit.described(form, asker, 0))
        except (CommandError, UsageError) as error:
            told = str(error)
        assert "classified" not in told, option


@pytest.mark.parametrize(
    ("typed", "below"), [("", ""), ("~/runs", "/runs"), ("runs", "/runs"), ("$HOME/runs", "/runs")]
)
def test_a_job_begins_in_its_owners_home(typed, below):
    with contextlib.chdir("/"):
        job = submit.described(ImmutableMultiDict(script="true", chdir=typed), SimpleNamespace(uid=ME.pw_uid, gid=1), 0)
    assert (job.work_dir, job.script) == (ME.pw_dir + below, "#!/bin/sh\ntrue\n")


def job_of(**form):
    return submit.described(ImmutableMultiDict(form), SimpleNamespace(uid=ME.pw_uid, gid=1), 0)


@pytest.mark.parametrize(("options", "name"), [("", "other"), ("--ignore-pbs", "script")])
def test_lines_for_other_systems_count_unless_the_options_say_no(options, name):
    assert job_of(script="#!/bin/sh\n#PBS -N other\ntrue", options=options).name == name


def test_a_file_among_the_options_may_be_in_the_home():
    job = job_of(script="true", options="-o ~/out -e $HOME/err")
    assert (job.std_out, job.std_err) == (f"{ME.pw_dir}/out", f"{ME.pw_dir}/err")


@pytest.mark.parametrize(("above", "indent"), [("#!/bin/bash\r\n", ""), ("", "    "), ("#!/bin/bash\r\n", "    ")])
def test_a_script_that_is_pasted_keeps_its_interpreter_and_its_options(above, indent):
    job = job_of(script=above + "".join(f"{indent}{line}\r\n" for line in ("#!/bin/python3", "#SBATCH -c3", "pass")))
    assert (job.script, job.cpus_per_task) == ("#!/bin/python3\n#SBATCH -c3\npass\n", 3)


@thorough_only
def test_what_a_step_of_srun_uses_counts_for_its_job(cluster, me, tmp_path):
    busy = "held = bytes(1) * (80 << 20)\nwhile True: pass"
    script = f"{sys.executable} -m flurm.cli.main srun -J busy {sys.executable} -c '{busy}'"
    job_id = submitted(me, tmp_path, script, mem="400M", options=f"--export=ALL,FLURM_CONF={cluster.config}")
    page_with(cluster, me, f"/jobs/{job_id}", rf"Memory 1\d\d MiB of 400 MiB .* {job_id}\.0 busy")
    assert me.post("/jobs", {"action": "cancel", "job": job_id}).status == 303


@thorough_only
def test_what_a_sites_plugin_says_of_a_job_is_shown(tmp_path):
    (plugin := tmp_path / "job_submit.lua").write_text(
        "function slurm_job_submit() slurm.log_user('<mind> your quota') return slurm.SUCCESS end\n"
        "function slurm_job_modify() return slurm.SUCCESS end\n"
    )
    plugin.chmod(0o644)
    with running(tmp_path, job_submit_plugins="lua") as controller:
        visitor = Visitor(controller.config.http_port, token_of(controller.system.env, ME.pw_name))
        answer = visitor.post("/submit", {"script": "true", "options": "--hold"})
    assert answer.status == 201 and "Job 1 was submitted <mind> your quota" in answer.text
