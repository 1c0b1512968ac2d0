"""A job submit script sees GRES requests in its own spelling, whichever client sent them."""

import pytest

from flurm.bridge.jobs.job_submit_fields import JobView
from flurm.controller.job_submit.lua_script import LuaScript
from flurm.controller.job_submit.plugins import SubmitRequest
from flurm.controller.job_submit.python_hook import PythonHook
from protocol.messages import JobDescription
from tests.support.config.config_files import run_check
from tests.support.core.world import ALICE
from tests.support.scheduling.site import SchedulingSite

SITE = SchedulingSite()
JOB = SITE.job(SITE.submit())
CLIENTS = [
    {"tres_per_node": "gres:gpu:1", "tres_per_task": "gres:gpu:t:1", "tres_bind": "gpu:closest"},
    {"tres_per_node": "gres/gpu=1", "tres_per_task": "gres/gpu:t:1", "tres_bind": "gpu:closest"},
    {"tres_per_node": "gres/gpu:1", "tres_per_task": "cpu=2,gres/gpu:t=1", "tres_bind": "gres/gpu:closest"},
]
COLON = "gres:gpu:1 gres:gpu:t:1 gpu:closest"
SLASH = "gres/gpu:1 gres/gpu:t:1 gres/gpu:closest"
EQUALS = "gres/gpu:1 cpu=2,gres/gpu:t=1 gres/gpu:closest"


def spellings_seen(script):
    seen, context = set(), SITE.context(ALICE)
    for fields in CLIENTS:
        view = JobView(JobDescription(cpus_per_task=2, **fields), context)
        request = SubmitRequest(view, context, JOB.with_(spec=JOB.spec.with_(cpus_per_task=2, **fields)))
        assert (script.run(request, lambda: False), request.failure) == (0, None)
        seen.update(request.messages)
    return seen


@pytest.mark.parametrize(
    ("rule", "setting", "expected"),
    [
        ("", "", EQUALS),
        ('p = "gres/gpu" -- was "gres:gpu"', "", EQUALS),
        ('p = "gpu[:=](%d+)" message = "bad gres:"', "", EQUALS),
        ('p = "gpu:(%d+)" message = "use --gpus=1"', "", SLASH),
        ('p = "^gres:gpu" command = "sacctmgr show tres | grep gres/gpu"', "", COLON),
        ('dofile("DIR/rules.lua")', "", COLON),
        ('p = "gres/gpu"', "colon", COLON),
    ],
)
@pytest.mark.keys("SlurmctldParameters.gres_spelling")
def test_lua_script_sees_one_spelling(tmp_path, rule, setting, expected):
    (tmp_path / "rules.lua").write_text('p = "gres:gpu"')
    (path := tmp_path / "job_submit.lua").write_text(f"""{rule.replace("DIR", str(tmp_path))}
        function slurm_job_submit(job) slurm.log_user("%s %s %s", job.gres, job.tres_per_task, job.tres_bind) end
        function slurm_job_modify(job, rec) slurm_job_submit(job) slurm_job_submit(rec) return 0 end""")
    config = SchedulingSite(f"SlurmctldParameters=gres_spelling={setting}").config if setting else SITE.config
    assert spellings_seen(LuaScript(path, config)) == {expected}


@pytest.mark.parametrize(("pattern", "expected"), [("gres:gpu", COLON), ("gres/gpu", EQUALS)])
def test_python_script_sees_one_spelling(tmp_path, pattern, expected):
    (path := tmp_path / "job_submit.py").write_text(f"""PATTERN = "{pattern}"
def job_modify(job, record, partitions, uid):
    for fields in job, record:
        slurm.log_user(" ".join(map(fields.get, ("tres_per_node", "tres_per_task", "tres_bind"))))""")
    assert spellings_seen(PythonHook(path)) == {expected}


@pytest.mark.parametrize(("plugin", "suffix"), [("lua", "lua"), ("python", "py")])
def test_check_config_warns_about_script_with_both_prefixes(tmp_path, plugin, suffix):
    (tmp_path / f"job_submit.{suffix}").write_text('a, b = "gres:gpu", "gres/gpu"')
    assert "gres_spelling" in run_check(tmp_path, "slurm.conf", f"JobSubmitPlugins={plugin}")["warnings"][0]
    assert not run_check(tmp_path, "slurm.conf", f"JobSubmitPlugins={plugin}\nSlurmctldParameters=gres_spelling=colon")
