"""Job submit plugins: Lua, Python and the small ones; what they read, change, refuse and say, and what bounds them."""

from __future__ import annotations

import os
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from actors.net.job_submit import Chain, check
from actors.net.job_submit.chain import IN_LINE_S, MOST_IN_LINE
from flurm.bridge.context import Context
from flurm.config import Config, ConfigError
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Partition
from flurm.otp import Overloaded
from protocol.errno import Errno
from protocol.messages import JobDescription
from tests.application.controllers import until
from tests.core.world import asked

LUA_MODIFY = "\nfunction slurm_job_modify(job_desc, job_rec, part_list, uid) return slurm.SUCCESS end\n"


class Site:
    """A directory with a slurm.conf, its plugins, and a chain of them."""

    def __init__(self, folder: Path, *plugins: str, limit_s: float = 5.0, **line: float) -> None:
        self.folder, self.chain = folder, Chain(limit_s, **line)
        self.config = Config(slurm_conf=str(folder / "slurm.conf"), job_submit_plugins=plugins, cluster_name="testc")
        partitions = {name: Partition(name=name, is_default=name == "debug") for name in ("debug", "long")}
        self.cluster = Cluster(partitions=Cluster().partitions.update(partitions))

    def write(self, name: str, text: str) -> None:
        path = self.folder / name
        path.write_text(text)
        os.utime(path, ns=(time.time_ns(), time.monotonic_ns()))

    def lua(self, body: str) -> None:
        self.write("job_submit.lua", f"function slurm_job_submit(job_desc, part_list, uid)\n{body}\nend{LUA_MODIFY}")

    def look(self, job: Job | None = None, version: int = 0x2600, **fields: object):
        self.record = JobDescription(**fields)
        context = Context(
            cluster=self.cluster, version=version, uid=1001, gid=1001, now_s=1_800_000_000, config=self.config
        )
        return self.chain.look(self.record, job, context)


def test_a_lua_script_reads_and_changes_a_job(tmp_path):
    site = Site(tmp_path, "lua")
    site.lua("""
        slurm.log_user("%s %d %s %s", job_desc.name, uid, tostring(part_list.long.name), job_desc.environment.X)
        job_desc.partition = "long"
        job_desc.min_mem_per_cpu = 50
        job_desc.environment.Y = "new"
        return slurm.SUCCESS""")
    verdict = site.look(name="a", environment=["X=1"])
    assert (verdict.code, verdict.message) == (0, "a 1001 long 1")
    assert (site.record.partition, site.record.pn_min_memory) == ("long", 1 << 63 | 50)
    assert site.record.environment == ["X=1", "Y=new"]


@pytest.mark.parametrize("head", ["#!/usr/bin/env lua", "\ufeff", "\ufeff#!/usr/bin/lua\r"])
def test_a_lua_script_may_begin_as_a_program_does_and_keeps_its_line_numbers(tmp_path, head):
    site = Site(tmp_path, "lua")
    site.write("job_submit.lua", f"{head}\nfunction slurm_job_submit() error('here') end{LUA_MODIFY}")
    assert site.look().failure.endswith("job_submit.lua:2: here")


def test_what_a_lua_script_writes_can_go_into_the_log(tmp_path):
    site = Site(tmp_path, "lua")
    site.lua("""
        job_desc.comment = "gr\\252n"
        return slurm.SUCCESS""")
    assert site.look(name="a").code == 0
    assert site.record.comment == "gr\U0010fefcn"


def test_a_lua_script_reads_the_bytes_of_a_path_that_is_no_utf8(tmp_path):
    site = Site(tmp_path, "lua")
    site.lua('return job_desc.work_dir == "/gr\\252n" and slurm.SUCCESS or slurm.ERROR')
    assert site.look(work_dir="/gr\U0010fefcn").code == 0


@pytest.mark.parametrize("head", [b"\xef\xbb\xbf", b"# coding: latin-1\n# gr\xfcn\n"])
def test_a_python_hook_is_read_as_python_reads_a_file(tmp_path, head):
    (tmp_path / "job_submit.py").write_bytes(head + b"def job_submit(job, partitions, uid): pass\n")
    assert Site(tmp_path, "python").look().code == 0


@pytest.mark.parametrize("body,code", [
    ("return slurm.ERROR", -1), ("return slurm.ESLURM_ACCESS_DENIED", 2002), ("return 7", 7),
    ("local x = nil; x.y = 1", 0), ("return 'x'", 0), ("return nil", 0), ("job_desc.nosuch = 5; return 0", 0),
])  # fmt: skip
def test_results_of_a_lua_script_are_what_slurmctld_makes_of_them(tmp_path, body, code):
    site = Site(tmp_path, "lua")
    site.lua(body)
    assert site.look(name="a").code == code


@pytest.mark.parametrize("later", ["", "local _ = 1 // 1"])
def test_a_lua_script_asks_programs_and_logs_what_is_nil(tmp_path, later):
    site = Site(tmp_path, "lua")
    site.lua(f"""{later}
        local asked = io.popen("echo " .. job_desc.name)
        slurm.log_user("%s %s", asked:read("*l"), job_desc.account)
        return select(3, io.popen("exit 7"):close()) or asked:close() and 7""")
    verdict = site.look(name="a")
    assert (verdict.code, verdict.message) == (7, "a nil")


def test_programs_that_a_lua_script_never_closes_do_not_pile_up(tmp_path):
    site = Site(tmp_path, "lua")
    site.lua("""
        for _ = 1, 20 do io.popen("true"):read("*a") end
        return tonumber(io.popen("ls -l /proc/$PPID/fd | grep -c pipe:"):read("*a"))""")
    pipes = sum(each.is_fifo() for each in Path("/proc/self/fd").iterdir())
    assert 1 <= site.look().code < pipes + 10


def test_a_lua_script_finds_the_distributions_modules_and_may_give_way_to_one_of_a_later_lua(tmp_path):
    site = Site(tmp_path, "lua")
    site.lua("return require('posix.unistd').getpid()")
    assert site.look().code == os.getpid()
    site.lua("slurm.log_user('%s', select(2, pcall(require, 'absent'))) return 14 // 2")
    verdict = site.look()
    assert (verdict.code, "it takes a restart" in verdict.message) == (7, True)


def test_a_lua_script_that_was_changed_is_read_again_and_a_broken_one_is_not(tmp_path):
    site = Site(tmp_path, "lua")
    site.lua("return 7")
    assert site.look().code == 7
    site.lua("return 8")
    assert site.look().code == 8
    site.write("job_submit.lua", "function slurm_job_submit(\n")
    assert site.look().code == 8
    site.write("job_submit.lua", "function slurm_job_submit(a, b, c) return 9 end")
    assert site.look().code == 8


def test_what_a_lua_script_says_of_a_change_is_told_from_23_02_on_and_its_number_counts(tmp_path):
    site = Site(tmp_path, "lua")
    site.write(
        "job_submit.lua",
        """
        function slurm_job_submit(job_desc, part_list, uid) return 0 end
        function slurm_job_modify(job_desc, job_rec, part_list, uid)
            slurm.log_user("x")
            if job_rec.name == "mine" then return slurm.ESLURM_ACCESS_DENIED end
            return 0
        end""",
    )
    job = Job(id=5, **asked(user_id=1001, group_id=1001, name="mine"), partition="debug")
    verdict = site.look(job, comment="c")
    assert (verdict.code, verdict.message) == (2002, None)
    assert site.look(job, 0x2700, comment="c").message == "x"


@pytest.mark.parametrize("name,text", [
    ("job_submit.lua", "while true do end"), ("job_submit.py", "    while True: pass"),
])  # fmt: skip
def test_a_script_that_runs_on_is_stopped_and_its_job_refused(tmp_path, name, text):
    site = Site(tmp_path, name.replace("job_submit.py", "python").replace("job_submit.lua", "lua"), limit_s=1)
    if name.endswith("lua"):
        site.lua(text)
    else:
        site.write(name, f"def job_submit(job, partitions, uid):\n    if job.name == 'ok': return\n{text}\n")
    verdict = site.look(name="a")
    assert verdict.code == -1 and "took too long" in verdict.message
    if name.endswith("py"):
        assert site.look(name="ok").code == 0


def test_a_python_hook_reads_changes_and_refuses(tmp_path):
    site = Site(tmp_path, "python")
    site.write(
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
    assert site.look(name="a").message == "hello"
    assert site.record.comment == "a of 1001 in 2"
    refused = site.look(account="closed")
    assert (refused.code, refused.message) == (int(Errno.ESLURM_INVALID_ACCOUNT), "this account is closed")
    job = Job(id=5, **asked(user_id=1001, group_id=1001, name="mine"), partition="debug")
    assert site.look(job).code == -1


def test_a_python_hook_that_fails_refuses(tmp_path):
    site = Site(tmp_path, "python")
    site.write("job_submit.py", "def job_submit(job, partitions, uid):\n    1 / 0\n")
    assert site.look().code == -1


def test_the_small_plugins(tmp_path):
    site = Site(tmp_path, "all_partitions", "logging", "require_timelimit")
    assert site.look().code == int(Errno.ESLURM_MISSING_TIME_LIMIT)
    assert site.look(time_limit=5).code == 0
    assert sorted(site.record.partition.split(",")) == ["debug", "long"]


@pytest.mark.parametrize("plugin,text", [("lua", "function ("), ("lua", "x = 1"), ("python", "x = 1"), ("lua", None)])
def test_a_script_that_cannot_be_loaded_keeps_the_controller_from_starting(tmp_path, plugin, text):
    site = Site(tmp_path, plugin)
    if text is not None:
        site.write("job_submit.lua" if plugin == "lua" else "job_submit.py", text)
    with pytest.raises(ConfigError, match="JobSubmitPlugins"):
        check(site.config)


def test_a_script_that_everybody_may_write_is_not_run(tmp_path):
    site = Site(tmp_path, "python")
    site.write("job_submit.py", "def job_submit(job, partitions, uid): raise Refused(7)")
    assert site.look().code == 7
    site.write("job_submit.py", "def job_submit(job, partitions, uid): raise Refused(8)")
    (tmp_path / "job_submit.py").chmod(0o666)
    assert site.look().code == 7
    with pytest.raises(ConfigError, match="is world-writable"):
        check(site.config)
    (tmp_path / "job_submit.py").chmod(0o644)
    assert site.look().code == 8
    tmp_path.chmod(0o777)
    with pytest.raises(ConfigError, match="is in a world-writable directory"):
        check(site.config)


def test_a_hook_that_waits_outside_python_is_left_behind_and_the_next_request_is_looked_at(tmp_path):
    site = Site(tmp_path, "python", limit_s=1, in_line_s=5)
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    site.write("job_submit.py", f"def job_submit(job, partitions, uid):\n    if job.name == 'a': open({str(pipe)!r})\n")
    assert "took too long" in site.look(name="a").message
    assert site.look(name="b").code == 0
    os.close(os.open(pipe, os.O_WRONLY | os.O_NONBLOCK))


def test_the_manual_has_the_bounds_of_the_line():
    page = (Path(__file__).parents[2] / "docs/administration/job-submit-plugins.md").read_text()
    assert f"At most {MOST_IN_LINE} requests can wait, for up to {IN_LINE_S:g} s each." in page


@pytest.mark.parametrize("line", [{"in_line_s": 0.05}, {"places": 1}])
def test_who_waits_behind_a_slow_hook_is_told_to_come_again_and_the_hook_is_not_blamed(tmp_path, line):
    site = Site(tmp_path, "python", **line)
    pipe, seen = tmp_path / "pipe", tmp_path / "seen"
    os.mkfifo(pipe)
    site.write(
        "job_submit.py",
        f"def job_submit(job, partitions, uid):\n    with open({str(seen)!r}, 'a') as file: file.write(job.name)\n"
        f"    if job.name == 'a': open({str(pipe)!r}).close()\n",
    )
    with ThreadPoolExecutor(1) as thread:
        slow = thread.submit(site.look, name="a")
        until(seen.exists)
        with pytest.raises(Overloaded):
            site.look(name="b")
        pipe.write_text("")
        assert slow.result().code == 0
    assert site.look(name="c").code == 0
    assert seen.read_text() == "ac" and not site.chain._left_behind


@pytest.mark.parametrize(
    "name",
    ["debug", "error", "pcall", "unpack", "type", "select", "next", "table", "string", "setmetatable", "tostring"],
)
def test_a_script_may_give_its_own_things_the_names_of_luas(tmp_path, name):
    site = Site(tmp_path, "lua", limit_s=1)
    site.write(
        "job_submit.lua",
        f"""{name} = function() end
        function slurm_job_submit(job)
            slurm.log_user("%s %s", job.name, slurm.jobs[1])
            for _ in pairs(slurm.jobs) do end
            while job.name == "endless" do end
            return 7
        end{LUA_MODIFY}""",
    )
    assert (site.look(name="a").code, site.look(name="a").message) == (7, "a nil")
    if name == "error":
        assert "too long" in site.look(name="endless").message
        assert not site.chain._left_behind


def test_a_script_knows_the_cluster_while_it_is_loaded(tmp_path):
    site = Site(tmp_path, "lua")
    head = "local here = slurm.CLUSTER_NAME .. #slurm.reservations"
    site.write("job_submit.lua", f"{head} function slurm_job_submit() slurm.log_user(here) return 0 end{LUA_MODIFY}")
    assert site.look().message == "testc0"


def test_a_script_that_ends_with_an_error_number_is_not_taken(tmp_path):
    site = Site(tmp_path, "lua")
    site.write("job_submit.lua", f"function slurm_job_submit() return 0 end{LUA_MODIFY} return slurm.ERROR")
    with pytest.raises(ConfigError, match="returned -1"):
        check(site.config)


@pytest.mark.parametrize(
    "body",
    ['return "2002"', 'slurm.log(0, "100% s%") slurm.error("5%") return 2002', "slurm.time_str2mins(30) return 2002"],
)
def test_a_refusal_is_not_lost_on_the_way(tmp_path, body):
    site = Site(tmp_path, "lua")
    site.lua(body)
    assert site.look().code == 2002


def test_the_commands_that_a_script_runs_find_this_cluster(tmp_path):
    (folder := tmp_path / "a site's").mkdir()
    site = Site(folder, "lua")
    site.lua("""
        slurm.log_user("%s\\n%s", os.getenv("SLURM_CONF"), io.popen("printenv SLURM_CONF"):read())
        return os.execute('test -n "$SLURM_CONF"')""")
    verdict = site.look()
    assert (verdict.code, verdict.message.split("\n")) == (0, [site.config.slurm_conf] * 2)
