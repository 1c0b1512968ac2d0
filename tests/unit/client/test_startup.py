"""Deferred imports and the other shortcuts that commands take at their start."""

import errno
import pkgutil
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from types import ModuleType
from unittest.mock import Mock

import pytest

from flurm.client.errors import RpcError
from flurm.client.scontrol.jobs import _wait_job
from flurm.client.startup import DEFERRED_MODULES, SHADOWED_MODULES
from flurm.client.submit_retry import retry_while_busy
from flurm.config.from_slurm import parse_node_line
from flurm.util.deferred_imports import defer_imports, is_deferred, load_deferred_modules
from flurm.util.lazy_pattern import lazy_pattern
from protocol.constants import ReadyBit

SOURCES = {
    "__init__": "from deferred_sample.load import load",
    "load": "def load(): return 1",
    "plain": "value = 2",
    "slow": "value = []\nfor _ in range(500_000): pass\nvalue.append(3)",
    "broken": "raise KeyError",
}


@pytest.fixture
def package(tmp_path, monkeypatch):
    (tmp_path / "deferred_sample").mkdir()
    for name, source in SOURCES.items():
        (tmp_path / "deferred_sample" / f"{name}.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    defer_imports(["deferred_sample", "deferred_sample.slow", "deferred_sample.broken"], ["deferred_sample.load"])
    yield import_module("deferred_sample")
    for name in [name for name in sys.modules if name.startswith("deferred_sample")]:
        del sys.modules[name]


def test_submodule_is_imported_without_executing_its_package(package):
    import deferred_sample.plain as plain

    assert (plain.value, is_deferred(package)) == (2, True)


def test_exported_name_wins_over_imported_submodule(package):
    import_module("deferred_sample.load")
    assert (package.load(), type(package)) == (1, ModuleType)


def test_threads_see_only_the_fully_executed_module(package):
    slow = import_module("deferred_sample.slow")
    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(lambda _: list(slow.value), range(4))) == [[3]] * 4


def test_broken_module_fails_at_every_use(package):
    broken = import_module("deferred_sample.broken")
    for _ in range(2):
        with pytest.raises(KeyError):
            vars(broken)


def test_loading_everything_ends_deferral(package):
    load_deferred_modules()
    assert not any(map(is_deferred, (package, import_module("deferred_sample.slow"))))


@pytest.mark.parametrize(
    "wait",
    [
        lambda: retry_while_busy(Mock(side_effect=RpcError(errno.EAGAIN)), print),
        lambda: _wait_job(["1"], Mock(fetch=lambda *_: Mock(return_code=ReadyBit.JOB_STATE))),
    ],
    ids=["busy_controller", "wait_job"],
)
def test_modules_are_loaded_before_a_long_wait(package, monkeypatch, wait):
    monkeypatch.setattr("time.sleep", Mock(side_effect=InterruptedError))
    with pytest.raises(InterruptedError):
        wait()
    assert not is_deferred(package)


def test_deferred_modules_exist_and_their_shadowed_submodules_are_listed():
    modules = [import_module(f"{package}.{name}") for package, names in DEFERRED_MODULES.items() for name in names]
    assert set(SHADOWED_MODULES) == {
        f"{module.__name__}.{child.name}"
        for module in modules
        for child in pkgutil.iter_modules(getattr(module, "__path__", []))
        if not isinstance(getattr(module, child.name, module), ModuleType)
    }


def test_lazy_pattern_keeps_its_flags():
    assert lazy_pattern("a+", re.IGNORECASE).findall("aA b A") == ["aA", "A"]


@pytest.mark.parametrize("hardware", ["", "CPUs=8 Sockets=2 CoresPerSocket=4 Feature=a", "CPUs=7 CoresPerSocket=4"])
@pytest.mark.parametrize(
    "keys", ["", "NodeHostname=h{0}", "NodeAddr=10.0.0.{0} Port={0}", "NodeHostname=h BcastAddr=b{0}"]
)
def test_node_range_equals_one_line_for_each_node(hardware, keys):
    line = f"NodeName=n{{0}} {keys} {hardware}"
    singles = [parse_node_line(line.format(number), 6818)[0] for number in (1, 2, 3)]
    assert list(parse_node_line(line.format("[1-3]"), 6818)) == singles
