"""cli_filter.lua in FLURM's sbatch, salloc and srun, with values observed from Slurm 26.05."""

from pathlib import Path

import pytest

from flurm.client import plugins
from flurm.client.errors import CommandError
from flurm.client.help import command_options
from flurm.client.options import parse
from flurm.config import load
from tests.support.config.config_files import run_check
from tests.support.spank.spank_cluster import SpankCluster
from tests.support.steps.two_node_cluster import TwoNodeCluster
from tests.thorough import thorough_only

EXAMPLE = Path(__file__).parents[3] / "examples/site/cli_filter.lua"


def make_script(defaults="", pre="", post=""):
    return f"""
        function slurm_cli_setup_defaults(o) do {defaults} end return 0 end
        function slurm_cli_pre_submit(o, offset) do {pre} end return 0 end
        function slurm_cli_post_submit(offset, job, step) do {post} end return 0 end"""


@pytest.fixture
def run_filter(tmp_path):
    """Return a function that filters an sbatch command line and returns the resulting options."""

    def run(script, line="", mode=0o644, **implicit):
        (path := tmp_path / "Filter.lua").write_text(script)
        path.chmod(mode)
        (conf := tmp_path / "slurm.conf").write_text(
            f"CliFilterPlugins=cli_filter/lua\nCliFilterParameters=cli_filter_lua_path={path}\n"
        )
        with plugins.loaded("sbatch", load(None, overrides={"slurm_conf": str(conf)})):
            return dict(
                plugins.active_filter().apply(implicit, *parse("sbatch", command_options("sbatch"), line.split()))
            )

    return run


@pytest.mark.keys("CliFilterParameters.cli_filter_lua_path")
def test_example_in_manual_works_as_saved_on_windows(run_filter):
    script = "\ufeff" + EXAMPLE.read_text().replace("\n", "\r\n")
    assert run_filter(script) == {"time": "30"}
    with pytest.raises(CommandError, match="cli_filter plugin terminated with error"):
        run_filter(script, "--exclusive")


def test_script_reads_values_in_slurms_formats(run_filter):
    line = "-H -t90 --mem=2048 --gres=gpu:1,foo --nice --no-requeue --mail-type=end --begin=2030-01-01 --time-min=x a"
    assert run_filter(make_script(pre="o.comment = slurm.json_cli_options(o)"), line)["comment"] == (
        '{"begin":"2030-01-01T00:00:00","gres":"gres/gpu:1,gres/foo","hold":"set","mail-type":"END","mem":"2G",'
        '"nice":"100","no-requeue":"no-requeue","time":"01:30:00","time-min":"x","argv":["a"]}'
    )


def test_absent_options_read_as_slurms_placeholders(run_filter):
    pre = 'o.comment = table.concat({o.type, o.nodes, o.hold, o.pty, o.exclusive, tostring(o.time)}, " ")'
    assert run_filter(make_script(pre=pre), "-s")["comment"] == "sbatch 1-0 unset invalid-context oversubscribe nil"


def test_user_overrides_defaults_and_pre_submit_overrides_user(run_filter):
    script = make_script('o.mem = 5 o.time = 5 o.qos = "a" o["cpus-per-task"] = 4', "o.ntasks = o.ntasks * 2 o.x = 1")
    assert run_filter(script, "-n2", mem_per_cpu="1", time="9", tres_per_task="cpu=2") == {"qos": "a", "ntasks": "4"}


def test_script_can_store_environment_between_calls(run_filter, monkeypatch):
    monkeypatch.setenv("PROJECT", "é")
    script = make_script(
        "slurm.cli_store(1, slurm.json_env())", "o.qos = slurm.from_json(slurm.cli_retrieve(1)).PROJECT"
    )
    assert run_filter(script) == {"qos": "é"}


@pytest.mark.parametrize("pre", ['error("x")', "o.hold = true", "return nil"])
def test_runtime_error_is_printed_and_job_is_accepted(run_filter, capfd, pre):
    assert run_filter(make_script(pre=pre), "-n1") == {"ntasks": "1"}
    assert "cli_filter/lua: slurm_cli_pre_submit" in capfd.readouterr().err


@pytest.mark.parametrize(("script", "mode"), [("x(", 0o644), ("", 0o644), ("error()", 0o644), (make_script(), 0o666)])
def test_unusable_script_is_fatal(run_filter, script, mode):
    with pytest.raises(CommandError, match="failed to initialize cli_filter plugin"):
        run_filter(script, mode=mode)


def test_check_config_reports_only_a_missing_script(tmp_path):
    assert "cli_filter.lua: No such file" in run_check(tmp_path, "slurm.conf", "CliFilterPlugins=lua")["warnings"][0]
    (tmp_path / "cli_filter.lua").write_text(make_script())
    assert run_check(tmp_path, "slurm.conf", "CliFilterPlugins=lua") == {}


@thorough_only
@pytest.mark.slurm
def test_all_three_commands_run_the_filter():
    script = make_script(
        'o.comment = "site"',
        'if o["job-name"] == "bad" then return 1 end o.ntasks = 2 o.wrap = "new" print(o.type, offset, o.comment)',
        "print(offset, job, step)",
    )
    with TwoNodeCluster() as site:
        site.write("/etc/slurm/cli_filter.lua", script)
        site.check_output("echo CliFilterPlugins=lua >> /etc/slurm/slurm.conf", "root")

        def words(line):
            return " ".join(site.check_output(line).replace("4294967294", "-").split())

        assert words("flurm srun echo task") == "srun 0 site 0 1 0 task task"
        assert words("flurm salloc flurm srun -n1 echo task") == "salloc 0 site 0 2 - srun 0 nil 0 2 0 task task"
        assert words("flurm sbatch -QH --wrap old : --comment=own") == "sbatch 0 site sbatch 1 own 0 3 - 1 3 -"
        assert words("flurm squeue -h -t PD -S i -o '%k %C'") == "site 2 own 2"
        assert words("flurm scontrol write batch_script 3 -").endswith(" new")
        for line in "sbatch -J bad --wrap true", "salloc -J bad true", "srun -J bad true":
            result = site.try_run(f"flurm {line}")
            assert (result.exit, "cli_filter plugin terminated with error" in result.stderr) == (1, True)


@thorough_only
@pytest.mark.slurm
def test_script_sees_spank_options():
    pre = 'print(o.spank.probe.colour, o.spank.probe["be-loud"], slurm.json_cli_options(o)) return 1'
    with SpankCluster("22.05", "flurm", "flurmd") as site:
        site.use_flurm_commands()
        site.write("/etc/slurm/cli_filter.lua", make_script(pre=pre))
        site.run("echo CliFilterPlugins=lua >> /etc/slurm/slurm.conf")
        assert 'red\tunset\t{"spank:colour":"red","argv":["true"]}' in site.get_output("srun --colour=red true")
