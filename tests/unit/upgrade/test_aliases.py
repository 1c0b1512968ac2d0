"""The tables of `flurm.aliases` match the code, and old names behave like the current ones."""

import importlib
import logging
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from flurm import nesting
from flurm.aliases import MemberAlias, modules, names
from flurm.console import calls
from flurm.core.records import gres
from flurm.core.records.cluster import Cluster
from flurm.otp.code import Loader
from flurm.sched import policies
from flurm.util import threads
from flurm.util.log_levels import LogLevels
from tests.support.upgrade.public_names import members
from tests.support.upgrade.releases import CURRENT_SOURCE, PACKAGES


def run_python(*args):
    return subprocess.check_output([sys.executable, *args], text=True)


def load_edited(module, old, new):
    """Hot load a module with one edit to its source, and return the applied changes."""
    path = Path(module.__file__)
    assert old in path.read_text()
    return Loader(["flurm"], lambda _: False).load({module.__name__: (path, path.read_text().replace(old, new))})


def test_every_alias_is_installed_and_has_a_target():
    for module_name, renamed in names.RENAMED.items():
        module = importlib.import_module(nesting.runtime_module_name(module_name))
        assert names.KEYWORDS.get(module_name, {}).keys() <= renamed.keys()
        for old, new in renamed.items():
            class_name, _, member = old.rpartition(".")
            if class_name:
                cls = getattr(module, class_name)
                assert isinstance(vars(cls)[member], MemberAlias) and new in members(cls), (module_name, old)
            elif old in names.KEYWORDS.get(module_name, {}):
                assert getattr(module, old).__wrapped__ is getattr(module, new)
            else:
                assert getattr(module, old) is getattr(module, new)


def test_every_moved_module_has_a_file_and_an_importable_old_package():
    def exists(name):
        path = CURRENT_SOURCE.joinpath(*nesting.runtime_module_name(name).split("."))
        return path.with_suffix(".py").exists() or (path / "__init__.py").exists()

    old_packages = {old.rpartition(".")[0] for old in modules.MOVED} - modules.MOVED.keys()
    assert [name for name in (*modules.MOVED.values(), *old_packages) if not exists(name)] == []


@pytest.mark.parametrize("old", ["flurm.threads", "actors.net.peers.wire", "actors.net.agent", "protocol.stencil"])
def test_old_path_gives_the_current_module_as_the_first_import(old):
    source = f"import sys, {old} as old; assert sys.modules[old.__name__] is old; print(old.__spec__.name)"
    assert (
        nesting.convert_module_name(run_python("-c", source).strip(), nested=True)
        == (modules.MOVED[nesting.convert_module_name(old, nested=True)])
    )


def test_old_package_prefers_its_old_submodule_to_a_current_one_of_the_same_name():
    source = "import flurm.controller.agent; from actors.net import agent; print(agent.__name__)"
    assert run_python("-c", source) == "flurm.controller.agent.node_rpcs\n"


def test_leftover_directory_does_not_hide_a_moved_package(tmp_path):
    (tmp_path / "net/peers/__pycache__").mkdir(parents=True)
    source = "import actors, sys; actors.__path__.append(sys.argv[1]); from actors.net.peers import Peers; print(Peers)"
    assert "flurm.controller.peers" in run_python("-c", source, tmp_path)


def test_old_path_can_be_run_as_a_script():
    assert "blocking_section" in run_python("-c", "import runpy; print(*runpy.run_module('flurm.threads'))").split()


@pytest.mark.parametrize("name", ["flurm.missing", "actors.net.missing", "actors.net.rpc"])
def test_unknown_module_is_not_found(name):
    with pytest.raises(ModuleNotFoundError, match=name):
        importlib.import_module(name)


def test_star_import_includes_old_names():
    exec("from flurm.threads import *", namespace := {})
    assert namespace["step_aside"] is threads.hand_off_dispatcher


def test_old_function_accepts_its_old_keywords():
    assert gres.count_in(word="2k") == gres.count_in("2k") == 2048


def test_record_is_read_and_copied_by_old_field_names():
    cluster = Cluster().with_(terms_version=7, next_job_id=3)
    assert (cluster.terms_version, cluster.limits_version, cluster.next_job_id) == (7, 7, 3)
    with pytest.raises(TypeError, match="missing"):
        cluster.with_(missing=1)
    with pytest.raises(AttributeError, match="immutable"):
        cluster.terms_version = 8


def test_public_record_is_constructed_with_old_field_names():
    assert Cluster(terms_version=3) == Cluster(limits_version=3)
    for fields in ({"unknown": 1}, {"terms_version": 3, "limits_version": 4}):
        with pytest.raises(TypeError, match="Unexpected keyword argument"):
            Cluster(**fields)


def test_alias_of_a_constant_follows_a_hot_load_and_its_undo():
    changes = load_edited(policies, "0x7FFFFFFD", "5")
    try:
        assert policies.MOST_FACTOR == 5
    finally:
        changes.undo()
    assert policies.MOST_FACTOR == 0x7FFFFFFD


def test_alias_of_a_method_survives_a_hot_load_of_its_class():
    changes = load_edited(threads, "    def hand_off(", "    is_patched = True\n\n    def hand_off(")
    try:
        assert threads.ProcessThread.is_patched
        assert threads.ProcessThread.step_aside is threads.ProcessThread.hand_off
    finally:
        changes.undo()


def test_hot_upgrade_does_not_count_old_paths_as_loaded_modules():
    importlib.import_module("actors.net.peers.wire")
    assert [name for name in Loader(PACKAGES, lambda _: False).modules() if name.startswith("actors.net")] == []


@pytest.fixture
def set_level(monkeypatch):
    """Return the console's `log.set_module_level`, acting on new levels in `calls.LEVELS`."""
    monkeypatch.setattr(calls, "LEVELS", LogLevels())
    monkeypatch.setattr("structlog.configure", lambda **_: None)
    return calls.Log(SimpleNamespace(find=lambda _: None)).set_module_level


@pytest.mark.parametrize("name", ["flurm_protocol", "actors.net", "flurm.actors.net"])
def test_log_level_of_an_old_package_covers_the_modules_that_it_had(set_level, name):
    def debug_modules():
        loggers = ("flurm.net.server.listener", "flurm.controller.peers.wire", "flurm.controller.tracing.otlp")
        return [logger for logger in loggers if calls.LEVELS.effective_level(logger) == logging.DEBUG]

    set_level(name, "debug")
    assert debug_modules() == ["flurm.net.server.listener", "flurm.controller.peers.wire"]
    set_level("actors.net.peers", "error")
    assert debug_modules() == ["flurm.net.server.listener"]
    set_level(name, None)
    assert debug_modules() == []
