"""Calls of a real script, in their processes: what it is given, and what comes of all that it may do."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from structlog.testing import capture_logs

from actors.net import buffer_script
from actors.programs import buffers, runner
from actors.programs.buffer_call import OF_22_05
from flurm.bridge.buffers import calls
from flurm.bridge.context import Context
from flurm.config import ConfigError
from flurm.core.records.buffers import Function, Pool
from flurm.core.records.enums import Refusal
from protocol.messages import BurstBufferStatusRequest
from protocol.versions import NEWEST
from tests.buffers.site import Depot
from tests.core.world import ALICE, BOB
from tests.support.module_python import require_library_path
from tests.thorough import thorough_only

SITE = Depot()
JOB = SITE.job(SITE.submit(name="j", burst_buffer="#BB_LUA %j", buffer_bytes=0, digest="d", memory_per_cpu_mib=7))
NEWER = "function slurm_bb_real_size(job, uid, gid, info) end\n"


def with_script(folder: Path, text: str) -> Context:
    (folder / "burst_buffer.lua").write_text("".join(f"function slurm_bb_{name}() end\n" for name in OF_22_05) + text)
    config = msgspec.structs.replace(SITE.config, slurm_conf=str(folder / "slurm.conf"), message_timeout=600)
    cluster = SITE.cluster.with_(settings=SITE.cluster.settings.with_(slurm_user_id=os.geteuid()))
    return Context(cluster, NEWEST, ALICE, 100, SITE.now_s, config)


def done(folder: Path, function: Function, text: str, limit_s: int = 0):
    context = with_script(folder, text)
    asked = calls.of_job(function, JOB, context.cluster, lambda digest: b"#!/bin/sh\n#BB_LUA %j \xff\n")
    return calls.command_of(function, 1, buffer_script._called(asked, limit_s, context)[0], 0)


def test_a_function_is_given_the_job_and_what_it_logs_is_logged(tmp_path):
    text = """function slurm_bb_data_in(job, script, uid, gid, info)
        slurm.log_info("of %s", slurm.CLUSTER_NAME)
        local said = io.open(script):read("*a")
        return slurm.ERROR, table.concat({type(job), uid, info.name, info.min_mem_per_cpu, info.job_id, said}, " ")
    end"""
    with capture_logs() as logged:
        assert done(tmp_path, Function.DATA_IN, text).failure == "string 1001 j 7 1 #!/bin/sh\n#BB_LUA 1\n"
    assert [each["said"] for each in logged if "said" in each] == [f"of {SITE.config.cluster_name}"]


@thorough_only
def test_a_script_of_22_05_has_directives_as_they_were_written(tmp_path):
    text = "function slurm_bb_data_in(job, script) return 1, io.open(script):read('*a') end"
    assert done(tmp_path, Function.DATA_IN, text).failure == "#!/bin/sh\n#BB_LUA %j \ufffd\n"


@pytest.mark.parametrize(("more", "said"), [("", "a b"), (NEWER, "1001 100 a b")], ids=["22.05", "newer"])
def test_only_a_newer_script_is_told_who_asks_for_its_status(tmp_path, more, said):
    context = with_script(tmp_path, more + "function slurm_bb_get_status(...) return 0, table.concat({...}, ' ') end")
    _, answer = buffer_script.BufferScript().ask(BurstBufferStatusRequest(["a", "b"]), None, context)
    assert answer.status_resp == said


def test_who_comes_while_too_many_calls_run_is_told_to_come_again(tmp_path, monkeypatch):
    monkeypatch.setattr(buffer_script, "MOST_STATUSES", 0)
    refusal = buffer_script.BufferScript().ask(BurstBufferStatusRequest(), None, with_script(tmp_path, ""))
    assert refusal.code is Refusal.MAX_JOBS


@thorough_only
@pytest.mark.parametrize(
    ("body", "failure"),
    [
        ("", None),
        ("return '0', 5", None),
        ("return 1, string.format('%s %s %u', nil, true, '7')", "nil true 7"),
        ("return 7 // 7, 'of Lua 5.4'", "of Lua 5.4"),
        ("return 1, tostring(require('posix').getpid() ~= nil)", "true"),
        ("return 1, io.popen('ls /proc/self/fd; env | grep -e ANSWER -e CALL'):read('*a')", "0\n1\n2\n3\n"),
        (
            "local f = io.popen('sleep 0.2; rev > $SLURM_CONF', 'w'); f:write('ab'); f:close()\n"
            "return 1, io.open(os.getenv('SLURM_CONF')):read('*l')",
            "ba",
        ),
        ("local f = io.popen('yes'); local line = f:read('*l'); io.close(f); return 1, line", "y"),
        ("return 1, string.rep('x', 1e7)", "x" * calls.MOST_TOLD),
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
def test_whatever_a_function_does_comes_to_an_answer(tmp_path, body, failure):
    said = done(tmp_path, Function.SETUP, f"function slurm_bb_setup() {body} end").failure
    assert said is None if failure is None else said.endswith(failure)


@thorough_only
def test_a_function_that_never_ends_is_killed(tmp_path):
    said = done(tmp_path, Function.SETUP, "function slurm_bb_setup() while true do end end", limit_s=1)
    assert said.failure == "the program timed out and was killed"


@pytest.mark.parametrize(
    ("function", "answered", "fields"),
    [
        (Function.TEST_DATA_OUT, calls.Answered(False, "busy"), {"is_busy": True}),
        (Function.REAL_SIZE, calls.Answered(False, "9" * 5000), {"size": calls.LARGEST}),
        (Function.REAL_SIZE, calls.Answered(False, "much"), {"size": 0}),
        (Function.PATHS, calls.Answered(False, None, "A=b=c\n\n=x\nword\nB=\0C=d"), {"variables": ("A=b=c", "B=")}),
        (Function.POOLS, calls.Answered(False, '{"pools": [{"id": "a", "quantity": 4, "granularity": 2, "free": 1}]}'),
         {"pools": (Pool("a", 8, 2, 6),)}),
        (Function.POOLS, calls.Answered(False, '{"pools": [{"id": "a", "quantity": -1}]}'),
         {"failure": "expected JSON with pools: Expected `int` >= 0 - at `$.pools[0].quantity`"}),
    ],
)  # fmt: skip
def test_what_is_written_down_of_an_answer(function, answered, fields):
    command = calls.command_of(function, 1, answered, 0)
    assert command == type(command)(1, now_s=0, **fields)


def test_a_controller_does_not_start_without_a_script_or_with_one_that_anybody_may_write(tmp_path):
    config, script = with_script(tmp_path, "").config, tmp_path / "burst_buffer.lua"
    buffers.check(config)
    script.chmod(0o666)
    with pytest.raises(ConfigError, match="is world-writable"):
        buffers.check(config)
    script.unlink()
    with pytest.raises(ConfigError, match=r"burst_buffer\.lua"):
        buffers.check(config)


def test_the_calls_of_one_user_leave_room_for_those_of_another(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "AT_ONCE_FOR_A_USER", 1)
    site, config, begun = Depot(), with_script(tmp_path, "").config, []
    jobs = [site.ask(user=user) for user in (ALICE, ALICE, BOB)]
    keeper = SimpleNamespace(begin=lambda order: begun.append(site.cluster.programs[order["run"]].job.id))
    programs = runner.Programs(lambda: config, print, lambda number, tell: keeper, {}.__getitem__)
    programs.follow(site.cluster)
    assert begun == [jobs[0], jobs[2]]
    programs.ended(runner.Ended(site.job(jobs[0]).buffer.run), site.cluster, site.now_s)
    assert begun[2:] == [jobs[1]]


def test_script_runs_under_a_python_that_needs_the_library_path_of_the_daemon(tmp_path, monkeypatch):
    require_library_path(tmp_path, monkeypatch)
    assert done(tmp_path, Function.DATA_IN, "function slurm_bb_data_in() return 1, 'ran' end").failure == "ran"
