"""Tests of the Lua, Python and built-in job_submit plugins, and of their time and queue limits."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from flurm.bridge.context import Context
from flurm.config import Config, ConfigError
from flurm.controller.job_submit import SubmitPluginChain, check_submit_plugins
from flurm.controller.job_submit.chain import MAX_QUEUED, QUEUE_TIMEOUT_S
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Partition
from flurm.otp import Overloaded
from protocol.errno import Errno
from protocol.messages import JobDescription
from tests.support.core.world import spec_and_script
from tests.support.lua_posix import needs_lua_posix
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

LUA_MODIFY = "\nfunction slurm_job_modify(job_desc, job_rec, part_list, uid) return slurm.SUCCESS end\n"


class PluginHarness:
    """A job_submit plugin chain with a configuration directory for its scripts."""

    def __init__(self, directory: Path, *plugins: str, timeout_s: float = 5.0, **queue_options: float) -> None:
        self.directory, self.chain = directory, SubmitPluginChain(timeout_s, **queue_options)
        self.config = Config(slurm_conf=str(directory / "slurm.conf"), job_submit_plugins=plugins, cluster_name="testc")
        partitions = {name: Partition(name=name, is_default=name == "debug") for name in ("debug", "long")}
        self.cluster = Cluster(partitions=Cluster().partitions.update(partitions))

    def write_script(self, name: str, text: str) -> None:
        """Write a script and give it a new modification time, so that the chain reloads it."""
        path = self.directory / name
        path.write_text(text)
        os.utime(path, ns=(time.time_ns(), time.monotonic_ns()))

    def write_lua(self, body: str) -> None:
        """Write a job_submit.lua whose `slurm_job_submit` has the given body."""
        self.write_script(
            "job_submit.lua", f"function slurm_job_submit(job_desc, part_list, uid)\n{body}\nend{LUA_MODIFY}"
        )

    def run_plugins(self, job: Job | None = None, version: int = 0x2600, **fields: object):
        """Run the chain on a submission, or on an update if `job` is given, and return its result."""
        self.record = JobDescription(**fields)
        context = Context(
            cluster=self.cluster, version=version, uid=1001, gid=1001, now_s=1_800_000_000, config=self.config
        )
        return self.chain.run(self.record, job, context)


def test_a_lua_script_reads_and_changes_a_job(tmp_path):
    site = PluginHarness(tmp_path, "lua")
    site.write_lua("""
        slurm.log_user("%s %d %s %s", job_desc.name, uid, tostring(part_list.long.name), job_desc.environment.X)
        job_desc.partition = "long"
        job_desc.min_mem_per_cpu = 50
        job_desc.environment.Y = "new"
        return slurm.SUCCESS""")
    result = site.run_plugins(name="a", environment=["X=1"])
    assert (result.code, result.message) == (0, "a 1001 long 1")
    assert (site.record.partition, site.record.pn_min_memory) == ("long", 1 << 63 | 50)
    assert site.record.environment == ["X=1", "Y=new"]


@pytest.mark.parametrize("prefix", ["#!/usr/bin/env lua", "\ufeff", "\ufeff#!/usr/bin/lua\r"])
def test_lua_shebang_and_bom_are_skipped_without_shifting_line_numbers(tmp_path, prefix):
    site = PluginHarness(tmp_path, "lua")
    site.write_script("job_submit.lua", f"{prefix}\nfunction slurm_job_submit() error('here') end{LUA_MODIFY}")
    assert site.run_plugins().failure.endswith("job_submit.lua:2: here")


def test_non_utf8_value_from_lua_is_escaped(tmp_path):
    site = PluginHarness(tmp_path, "lua")
    site.write_lua("""
        job_desc.comment = "gr\\252n"
        return slurm.SUCCESS""")
    assert site.run_plugins(name="a").code == 0
    assert site.record.comment == "gr\U0010fefcn"


def test_lua_reads_original_bytes_of_non_utf8_path(tmp_path):
    site = PluginHarness(tmp_path, "lua")
    site.write_lua('return job_desc.work_dir == "/gr\\252n" and slurm.SUCCESS or slurm.ERROR')
    assert site.run_plugins(work_dir="/gr\U0010fefcn").code == 0


@pytest.mark.parametrize("prefix", [b"\xef\xbb\xbf", b"# coding: latin-1\n# gr\xfcn\n"])
def test_python_hook_honours_bom_and_coding_declaration(tmp_path, prefix):
    (tmp_path / "job_submit.py").write_bytes(prefix + b"def job_submit(job, partitions, uid): pass\n")
    assert PluginHarness(tmp_path, "python").run_plugins().code == 0


@pytest.mark.parametrize("body,code", [
    ("return slurm.ERROR", -1), ("return slurm.ESLURM_ACCESS_DENIED", 2002), ("return 7", 7),
    ("local x = nil; x.y = 1", 0), ("return 'x'", 0), ("return nil", 0), ("job_desc.nosuch = 5; return 0", 0),
])  # fmt: skip
def test_lua_return_values_are_interpreted_as_in_slurmctld(tmp_path, body, code):
    site = PluginHarness(tmp_path, "lua")
    site.write_lua(body)
    assert site.run_plugins(name="a").code == code


@pytest.mark.parametrize("newer_syntax", ["", "local _ = 1 // 1"])
def test_lua_can_run_programs_and_log_nil(tmp_path, newer_syntax):
    site = PluginHarness(tmp_path, "lua")
    site.write_lua(f"""{newer_syntax}
        local asked = io.popen("echo " .. job_desc.name)
        slurm.log_user("%s %s", asked:read("*l"), job_desc.account)
        return select(3, io.popen("exit 7"):close()) or asked:close() and 7""")
    result = site.run_plugins(name="a")
    assert (result.code, result.message) == (7, "a nil")


def test_unclosed_lua_pipes_do_not_leak(tmp_path):
    site = PluginHarness(tmp_path, "lua")
    site.write_lua("""
        for _ = 1, 20 do io.popen("true"):read("*a") end
        return tonumber(io.popen("ls -l /proc/$PPID/fd | grep -c pipe:"):read("*a"))""")
    pipes = sum(fd_path.is_fifo() for fd_path in Path("/proc/self/fd").iterdir())
    assert 1 <= site.run_plugins().code < pipes + 10


@needs_lua_posix
def test_lua_loads_system_modules_and_can_switch_to_newer_version(tmp_path):
    site = PluginHarness(tmp_path, "lua")
    site.write_lua("return require('posix.unistd').getpid()")
    assert site.run_plugins().code == os.getpid()
    site.write_lua("slurm.log_user('%s', select(2, pcall(require, 'absent'))) return 14 // 2")
    result = site.run_plugins()
    assert (result.code, "it takes a restart" in result.message) == (7, True)


def test_changed_lua_script_is_reloaded_unless_broken(tmp_path):
    site = PluginHarness(tmp_path, "lua")
    site.write_lua("return 7")
    assert site.run_plugins().code == 7
    site.write_lua("return 8")
    assert site.run_plugins().code == 8
    site.write_script("job_submit.lua", "function slurm_job_submit(\n")
    assert site.run_plugins().code == 8
    site.write_script("job_submit.lua", "function slurm_job_submit(a, b, c) return 9 end")
    assert site.run_plugins().code == 8


def test_modify_hook_code_applies_and_message_is_sent_since_23_02(tmp_path):
    site = PluginHarness(tmp_path, "lua")
    site.write_script(
        "job_submit.lua",
        """
        function slurm_job_submit(job_desc, part_list, uid) return 0 end
        function slurm_job_modify(job_desc, job_rec, part_list, uid)
            slurm.log_user("x")
            if job_rec.name == "mine" then return slurm.ESLURM_ACCESS_DENIED end
            return 0
        end""",
    )
    job = Job(id=5, **spec_and_script(user_id=1001, group_id=1001, name="mine"), partition="debug")
    result = site.run_plugins(job, comment="c")
    assert (result.code, result.message) == (2002, None)
    assert site.run_plugins(job, 0x2700, comment="c").message == "x"


@pytest.mark.parametrize("name,text", [
    ("job_submit.lua", "while true do end"), ("job_submit.py", "    while True: pass"),
])  # fmt: skip
def test_endless_script_is_stopped_and_job_rejected(tmp_path, name, text):
    site = PluginHarness(
        tmp_path, name.replace("job_submit.py", "python").replace("job_submit.lua", "lua"), timeout_s=1
    )
    if name.endswith("lua"):
        site.write_lua(text)
    else:
        site.write_script(name, f"def job_submit(job, partitions, uid):\n    if job.name == 'ok': return\n{text}\n")
    result = site.run_plugins(name="a")
    assert result.code == -1 and "took too long" in result.message
    if name.endswith("py"):
        assert site.run_plugins(name="ok").code == 0


def test_python_hook_can_read_modify_and_reject(tmp_path):
    site = PluginHarness(tmp_path, "python")
    site.write_script(
        "job_submit.py",
        """
def job_submit(job, partitions, uid):
    if job.account == "closed":
        raise Refused(slurm.ESLURM_INVALID_ACCOUNT, "this account is closed")
    job.comment = f"{job.name} of {uid} in {len(partitions)}"
    slurm.log_user("hello")
def job_modify(job, record, partitions, uid):
    if record["name"] == "mine":
        raise Refused("not this one")
""",
    )
    assert site.run_plugins(name="a").message == "hello"
    assert site.record.comment == "a of 1001 in 2"
    rejection = site.run_plugins(account="closed")
    assert (rejection.code, rejection.message) == (int(Errno.ESLURM_INVALID_ACCOUNT), "this account is closed")
    job = Job(id=5, **spec_and_script(user_id=1001, group_id=1001, name="mine"), partition="debug")
    assert site.run_plugins(job).code == -1


def test_exception_in_python_hook_rejects_job(tmp_path):
    site = PluginHarness(tmp_path, "python")
    site.write_script("job_submit.py", "def job_submit(job, partitions, uid):\n    1 / 0\n")
    assert site.run_plugins().code == -1


def test_builtin_plugins_set_partitions_and_require_time_limit(tmp_path):
    site = PluginHarness(tmp_path, "all_partitions", "logging", "require_timelimit")
    assert site.run_plugins().code == int(Errno.ESLURM_MISSING_TIME_LIMIT)
    assert site.run_plugins(time_limit=5).code == 0
    assert sorted(site.record.partition.split(",")) == ["debug", "long"]


@pytest.mark.parametrize("plugin,text", [("lua", "function ("), ("lua", "x = 1"), ("python", "x = 1"), ("lua", None)])
def test_unloadable_script_prevents_startup(tmp_path, plugin, text):
    site = PluginHarness(tmp_path, plugin)
    if text is not None:
        site.write_script("job_submit.lua" if plugin == "lua" else "job_submit.py", text)
    with pytest.raises(ConfigError, match="JobSubmitPlugins"):
        check_submit_plugins(site.config)


def test_world_writable_script_is_not_run(tmp_path):
    site = PluginHarness(tmp_path, "python")
    site.write_script("job_submit.py", "def job_submit(job, partitions, uid): raise Refused(7)")
    assert site.run_plugins().code == 7
    site.write_script("job_submit.py", "def job_submit(job, partitions, uid): raise Refused(8)")
    (tmp_path / "job_submit.py").chmod(0o666)
    assert site.run_plugins().code == 7
    with pytest.raises(ConfigError, match="is world-writable"):
        check_submit_plugins(site.config)
    (tmp_path / "job_submit.py").chmod(0o644)
    assert site.run_plugins().code == 8
    tmp_path.chmod(0o777)
    with pytest.raises(ConfigError, match="is in a world-writable directory"):
        check_submit_plugins(site.config)


@thorough_only
def test_hook_blocked_in_system_call_is_abandoned_for_next_request(tmp_path):
    site = PluginHarness(tmp_path, "python", timeout_s=1, in_line_s=5)
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    site.write_script(
        "job_submit.py", f"def job_submit(job, partitions, uid):\n    if job.name == 'a': open({str(pipe)!r})\n"
    )
    assert "took too long" in site.run_plugins(name="a").message
    assert site.run_plugins(name="b").code == 0
    os.close(os.open(pipe, os.O_WRONLY | os.O_NONBLOCK))


def test_manual_states_queue_limits():
    page = (Path(__file__).parents[3] / "docs/administration/site-scripts.md").read_text()
    assert f"At most {MAX_QUEUED} requests can wait, for up to {QUEUE_TIMEOUT_S:g} s each." in page


@pytest.mark.parametrize("queue_options", [{"in_line_s": 0.05}, {"places": 1}])
def test_request_behind_slow_hook_is_overloaded_and_hook_continues(tmp_path, queue_options):
    site = PluginHarness(tmp_path, "python", **queue_options)
    pipe, seen = tmp_path / "pipe", tmp_path / "seen"
    os.mkfifo(pipe)
    site.write_script(
        "job_submit.py",
        f"def job_submit(job, partitions, uid):\n    with open({str(seen)!r}, 'a') as file: file.write(job.name)\n"
        f"    if job.name == 'a': open({str(pipe)!r}).close()\n",
    )
    with ThreadPoolExecutor(1) as thread:
        slow = thread.submit(site.run_plugins, name="a")
        wait_until(seen.exists)
        with pytest.raises(Overloaded):
            site.run_plugins(name="b")
        pipe.write_text("")
        assert slow.result().code == 0
    assert site.run_plugins(name="c").code == 0
    assert seen.read_text() == "ac" and not site.chain._abandoned


@pytest.mark.parametrize(
    "name",
    ["debug", "error", "pcall", "unpack", "type", "select", "next", "table", "string", "setmetatable", "tostring"],
)
def test_script_may_shadow_lua_builtins(tmp_path, name):
    site = PluginHarness(tmp_path, "lua", timeout_s=1)
    site.write_script(
        "job_submit.lua",
        f"""{name} = function() end
        function slurm_job_submit(job)
            slurm.log_user("%s %s", job.name, slurm.jobs[1])
            for _ in pairs(slurm.jobs) do end
            while job.name == "endless" do end
            return 7
        end{LUA_MODIFY}""",
    )
    assert (site.run_plugins(name="a").code, site.run_plugins(name="a").message) == (7, "a nil")
    if name == "error":
        assert "too long" in site.run_plugins(name="endless").message
        assert not site.chain._abandoned


def test_cluster_data_is_available_while_script_loads(tmp_path):
    site = PluginHarness(tmp_path, "lua")
    prefix = "local here = slurm.CLUSTER_NAME .. #slurm.reservations"
    site.write_script(
        "job_submit.lua", f"{prefix} function slurm_job_submit() slurm.log_user(here) return 0 end{LUA_MODIFY}"
    )
    assert site.run_plugins().message == "testc0"


def test_script_that_returns_error_on_load_is_rejected(tmp_path):
    site = PluginHarness(tmp_path, "lua")
    site.write_script("job_submit.lua", f"function slurm_job_submit() return 0 end{LUA_MODIFY} return slurm.ERROR")
    with pytest.raises(ConfigError, match="returned -1"):
        check_submit_plugins(site.config)


@pytest.mark.parametrize(
    "body",
    ['return "2002"', 'slurm.log(0, "100% s%") slurm.error("5%") return 2002', "slurm.time_str2mins(30) return 2002"],
)
def test_rejection_survives_string_code_and_unusual_helper_arguments(tmp_path, body):
    site = PluginHarness(tmp_path, "lua")
    site.write_lua(body)
    assert site.run_plugins().code == 2002


def test_commands_run_by_script_get_slurm_conf(tmp_path):
    (directory := tmp_path / "a site's").mkdir()
    site = PluginHarness(directory, "lua")
    site.write_lua("""
        slurm.log_user("%s\\n%s", os.getenv("SLURM_CONF"), io.popen("printenv SLURM_CONF"):read())
        return os.execute('test -n "$SLURM_CONF"')""")
    result = site.run_plugins()
    assert (result.code, result.message.split("\n")) == (0, [site.config.slurm_conf] * 2)
