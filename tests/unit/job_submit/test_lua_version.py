"""The choice of a Lua version, and the warnings about scripts that depend on it."""

import pytest
from msgspec.structs import replace

from flurm.bridge.context import Context
from flurm.controller.job_submit.chain import SubmitPluginChain
from protocol.messages import JobDescription
from tests.support.config.config_files import run_check
from tests.support.core.world import ALICE
from tests.support.scheduling.site import SchedulingSite


@pytest.mark.keys("SlurmctldParameters.lua_version")
def test_changed_lua_version_applies_to_next_request(tmp_path):
    (tmp_path / "job_submit.lua").write_text("""
        function slurm_job_modify() end
        function slurm_job_submit() slurm.log_user(_VERSION) return os.execute("false") and 0 or 1 end""")
    chain, results = SubmitPluginChain(limit_s=600, in_line_s=600), []
    for option in ("enable_configless", "lua_version=5.2", "lua_version=5.3", "lua_version=5.4"):
        context = SchedulingSite(f"SlurmctldParameters={option}", "JobSubmitPlugins=lua").context(ALICE)
        config = replace(context.config, slurm_conf=str(tmp_path / "slurm.conf"))
        result = chain.run(
            JobDescription(), None, Context(context.cluster, context.version, ALICE, 100, context.now_s, config)
        )
        results.append((result.message, result.code))
    chain._worker.stop()
    assert results == [("Lua 5.1", 0), ("Lua 5.2", 1), ("Lua 5.3", 1), ("Lua 5.4", 1)]


@pytest.mark.parametrize(
    ("code", "name"),
    [
        ('if not os.execute("x") then end', "os.execute"),
        ('local p = assert(io.popen("x")) local ok = p:close()', "p:close"),
        ("print(table.unpack({}))", "table.unpack"),
        ('io.stdin:read("a")', "read"),
    ],
)
def test_check_config_names_version_dependent_call(tmp_path, code, name):
    (tmp_path / "job_submit.lua").write_text(f"--[[ it's\r\n]]\r\n{code}")
    (warning,) = run_check(tmp_path, "slurm.conf", "JobSubmitPlugins=lua")["warnings"]
    assert f"job_submit.lua:3: {name} " in warning


@pytest.mark.parametrize(
    ("code", "option"),
    [
        ('ok = os.execute("x")', "lua_version=5.1"),
        ('ok = os.execute("x") n = 1 // 1', "enable_configless"),
        ('os.execute("x") s = "table.pack" io.stdin:read("*a") -- if os.execute("x")', "enable_configless"),
    ],
)
def test_check_config_is_silent_if_version_is_known_or_irrelevant(tmp_path, code, option):
    (tmp_path / "job_submit.lua").write_text(code)
    assert run_check(tmp_path, "slurm.conf", f"JobSubmitPlugins=lua\nSlurmctldParameters={option}") == {}


def test_check_config_reports_syntax_that_configured_version_lacks(tmp_path):
    (tmp_path / "job_submit.lua").write_text("n = 1 // 1")
    report = run_check(tmp_path, "slurm.conf", "JobSubmitPlugins=lua\nSlurmctldParameters=lua_version=5.1")
    assert "job_submit.lua:1: unexpected symbol" in report["warnings"][0]


def test_unknown_lua_version_is_an_error(tmp_path):
    assert "errors" in run_check(tmp_path, "slurm.conf", "SlurmctldParameters=lua_version=6")
