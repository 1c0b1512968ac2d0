"""Real burst_buffer.lua calls in subprocesses: their arguments, and the handling of each possible outcome."""

import os
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from structlog.testing import capture_logs

from flurm.bridge.burst_buffer import script_calls
from flurm.bridge.context import Context
from flurm.config import ConfigError
from flurm.controller.rpc import burst_buffer_script
from flurm.controller.scripts import burst_buffer, runner
from flurm.controller.scripts.buffer_call import ARITY_IN_22_05
from flurm.core.records.burst_buffer import BufferFunction, BufferPool
from flurm.core.records.enums import Refusal
from protocol.messages import BurstBufferStatusRequest
from protocol.versions import NEWEST
from tests.support.burst_buffer.virtual_cluster import BurstBufferSite
from tests.support.core.world import ALICE, BOB
from tests.support.lua_posix import needs_lua_posix
from tests.support.module_python import require_library_path
from tests.thorough import thorough_only

SITE = BurstBufferSite()
JOB = SITE.job(SITE.submit(name="j", burst_buffer="#BB_LUA %j", buffer_bytes=0, digest="d", memory_per_cpu_mib=7))
NEWER_SIGNATURE = "function slurm_bb_real_size(job, uid, gid, info) end\n"


def context_with_script(directory: Path, text: str) -> Context:
    """Write a burst_buffer.lua with stub functions followed by `text`, and return a context that uses it."""
    (directory / "burst_buffer.lua").write_text(
        "".join(f"function slurm_bb_{name}() end\n" for name in ARITY_IN_22_05) + text
    )
    config = msgspec.structs.replace(SITE.config, slurm_conf=str(directory / "slurm.conf"), message_timeout=600)
    cluster = SITE.cluster.with_(settings=SITE.cluster.settings.with_(slurm_user_id=os.geteuid()))
    return Context(cluster, NEWEST, ALICE, 100, SITE.now_s, config)


def call_lua(directory: Path, function: BufferFunction, text: str, timeout_s: int = 0):
    """Call a function of the script `text` for the sample job and return the resulting command."""
    context = context_with_script(directory, text)
    request = script_calls.build_job_call(
        function, JOB, context.cluster, lambda digest: b"#!/bin/sh\n#BB_LUA %j \xff\n"
    )
    return script_calls.result_to_command(
        function, 1, burst_buffer_script._call_script(request, timeout_s, context)[0], 0
    )


def test_script_runs_with_configured_lua_version_and_serializers(tmp_path, monkeypatch):
    monkeypatch.setattr(SITE, "config", BurstBufferSite("SlurmctldParameters=lua_version=5.3").config)
    text = "function slurm_bb_data_in() return slurm.ERROR, slurm.to_yaml({_VERSION}) end"
    assert "- Lua 5.3" in str(call_lua(tmp_path, BufferFunction.DATA_IN, text))


def test_function_receives_job_and_its_log_messages_are_forwarded(tmp_path):
    text = """function slurm_bb_data_in(job, script, uid, gid, info)
        slurm.log_info("of %s", slurm.CLUSTER_NAME)
        local said = io.open(script):read("*a")
        return slurm.ERROR, table.concat({type(job), uid, info.name, info.min_mem_per_cpu, info.job_id, said}, " ")
    end"""
    with capture_logs() as logged:
        assert call_lua(tmp_path, BufferFunction.DATA_IN, text).failure == "string 1001 j 7 1 #!/bin/sh\n#BB_LUA 1\n"
    assert [entry["said"] for entry in logged if "said" in entry] == [f"of {SITE.config.cluster_name}"]


@thorough_only
def test_22_05_script_gets_unexpanded_directives(tmp_path):
    text = "function slurm_bb_data_in(job, script) return 1, io.open(script):read('*a') end"
    assert call_lua(tmp_path, BufferFunction.DATA_IN, text).failure == "#!/bin/sh\n#BB_LUA %j \ufffd\n"


@pytest.mark.parametrize(
    ("prelude", "expected"), [("", "a b"), (NEWER_SIGNATURE, "1001 100 a b")], ids=["22.05", "newer"]
)
def test_only_newer_script_gets_uid_and_gid_in_get_status(tmp_path, prelude, expected):
    context = context_with_script(
        tmp_path, prelude + "function slurm_bb_get_status(...) return 0, table.concat({...}, ' ') end"
    )
    _, response = burst_buffer_script.BurstBufferScript().intercept(BurstBufferStatusRequest(["a", "b"]), None, context)
    assert response.status_resp == expected


def test_status_request_is_rejected_at_concurrency_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(burst_buffer_script, "MAX_STATUS_CALLS", 0)
    refusal = burst_buffer_script.BurstBufferScript().intercept(
        BurstBufferStatusRequest(), None, context_with_script(tmp_path, "")
    )
    assert refusal.code is Refusal.MAX_JOBS


@thorough_only
@pytest.mark.parametrize(
    ("body", "failure"),
    [
        ("", None),
        ("return '0', 5", None),
        ("return 1, string.format('%s %s %u', nil, true, '7')", "nil true 7"),
        ("return 7 // 7, 'of Lua 5.4'", "of Lua 5.4"),
        pytest.param("return 1, tostring(require('posix').getpid() ~= nil)", "true", marks=needs_lua_posix),
        ("return 1, io.popen('ls /proc/self/fd; env | grep -e ANSWER -e CALL'):read('*a')", "0\n1\n2\n3\n"),
        (
            "local f = io.popen('sleep 0.2; rev > $SLURM_CONF', 'w'); f:write('ab'); f:close()\n"
            "return 1, io.open(os.getenv('SLURM_CONF')):read('*l')",
            "ba",
        ),
        ("local f = io.popen('yes'); local line = f:read('*l'); io.close(f); return 1, line", "y"),
        ("return 1, string.rep('x', 1e7)", "x" * script_calls.MAX_ERROR_LENGTH),
        ("for i = 1, 1e5 do slurm.log_debug('%d', i); print(i) end", None),
        ("return nil", "the burst_buffer.lua function did not return a numeric status"),
        ("return true", "the burst_buffer.lua function did not return a numeric status"),
        ("return 0, {}", "the second return value of the burst_buffer.lua function is not a string"),
        ("error('a bug', 0)", "a bug"),
        ("os.exit(0)", "the script exited with status 0"),
        ("os.execute('kill -SEGV $PPID')", "the script was killed by signal 11"),
        ("end slurm_bb_pools = nil do", "missing required function slurm_bb_pools"),
        ("((", "unexpected symbol near 'end'"),
    ],
    ids=lambda text: str(text)[:20],
)
def test_every_function_outcome_yields_a_result(tmp_path, body, failure):
    actual = call_lua(tmp_path, BufferFunction.SETUP, f"function slurm_bb_setup() {body} end").failure
    assert actual is None if failure is None else actual.endswith(failure)


@thorough_only
def test_hung_function_is_killed(tmp_path):
    command = call_lua(tmp_path, BufferFunction.SETUP, "function slurm_bb_setup() while true do end end", timeout_s=1)
    assert command.failure == "the program timed out and was killed"


@pytest.mark.parametrize(
    ("function", "result", "fields"),
    [
        (BufferFunction.TEST_DATA_OUT, script_calls.ScriptResult(False, "busy"), {"is_busy": True}),
        (
            BufferFunction.REAL_SIZE,
            script_calls.ScriptResult(False, "9" * 5000),
            {"size": script_calls.MAX_BUFFER_BYTES},
        ),
        (BufferFunction.REAL_SIZE, script_calls.ScriptResult(False, "much"), {"size": 0}),
        (
            BufferFunction.PATHS,
            script_calls.ScriptResult(False, None, "A=b=c\n\n=x\nword\nB=\0C=d"),
            {"variables": ("A=b=c", "B=")},
        ),
        (
            BufferFunction.POOLS,
            script_calls.ScriptResult(False, '{"pools": [{"id": "a", "quantity": 4, "granularity": 2, "free": 1}]}'),
            {"pools": (BufferPool("a", 8, 2, 6),)},
        ),
        (
            BufferFunction.POOLS,
            script_calls.ScriptResult(False, '{"pools": [{"id": "a", "quantity": -1}]}'),
            {"failure": "expected JSON with pools: Expected `int` >= 0 - at `$.pools[0].quantity`"},
        ),
    ],
)
def test_function_result_is_converted_to_command(function, result, fields):
    command = script_calls.result_to_command(function, 1, result, 0)
    assert command == type(command)(1, now_s=0, **fields)


def test_missing_or_world_writable_script_prevents_startup(tmp_path):
    config, script = context_with_script(tmp_path, "").config, tmp_path / "burst_buffer.lua"
    burst_buffer.check_burst_buffer_config(config)
    script.chmod(0o666)
    with pytest.raises(ConfigError, match="is world-writable"):
        burst_buffer.check_burst_buffer_config(config)
    script.unlink()
    with pytest.raises(ConfigError, match=r"burst_buffer\.lua"):
        burst_buffer.check_burst_buffer_config(config)


def test_per_user_call_limit_lets_other_users_proceed(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "MAX_BUFFER_CALLS_PER_USER", 1)
    site, config, started = BurstBufferSite(), context_with_script(tmp_path, "").config, []
    jobs = [site.submit_with_buffer(user=user) for user in (ALICE, ALICE, BOB)]
    fake_runner = SimpleNamespace(begin=lambda order: started.append(site.cluster.programs[order["run"]].job.id))
    programs = runner.ProgramRunner(lambda: config, print, lambda number, tell: fake_runner, {}.__getitem__)
    programs.reconcile(site.cluster)
    assert started == [jobs[0], jobs[2]]
    programs.on_result(runner.ProgramResult(site.job(jobs[0]).buffer.run), site.cluster, site.now_s)
    assert started[2:] == [jobs[1]]


def test_script_runs_under_a_python_that_needs_the_library_path_of_the_daemon(tmp_path, monkeypatch):
    require_library_path(tmp_path, monkeypatch)
    assert (
        call_lua(tmp_path, BufferFunction.DATA_IN, "function slurm_bb_data_in() return 1, 'ran' end").failure == "ran"
    )
