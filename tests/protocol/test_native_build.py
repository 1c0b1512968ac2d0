"""Whether there is a native core: built, turned off, stale, or left behind by a release."""

import os
import shutil
import sys
import sysconfig
from pathlib import Path

import pytest

from flurm.otp.code import Loader
from protocol import native, programs
from protocol.auth import munge
from protocol.codec import pack, unpack
from protocol.messages import ReturnCode
from protocol.native import build
from protocol.versions import NEWEST
from tests.protocol import both
from tests.protocol.wire_data import KEY

CAN_BUILD = shutil.which("cc") and Path(sysconfig.get_path("include"), "Python.h").exists()
with_core = pytest.mark.skipif(native.core is None, reason="there is no native core")


def test_the_python_is_written_for_these_c_sources():
    assert f'_load(sources="{build.digest()}")' in Path(native.__file__).read_text(), "run `make native`"


@pytest.mark.skipif(not CAN_BUILD or os.environ.get("FLURM_NATIVE") == "0", reason="no compiler, or turned off")
def test_the_tests_run_with_the_core_where_it_can_be_built():
    assert native.state() == "in use", "run `make native`"


def test_it_can_be_turned_off(monkeypatch):
    monkeypatch.setenv("FLURM_NATIVE", "0")
    assert native._load(build.digest()) == (None, "off (FLURM_NATIVE=0): using the pure Python implementation")


def test_without_a_compiler_building_says_why(monkeypatch, tmp_path):
    monkeypatch.setenv("CC", str(tmp_path / "no-cc"))
    with pytest.raises(build.BuildError, match=r"no-cc: No such file|headers are not in"):
        build.build(tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_both_ways_are_compared_wherever_the_core_is_asked():
    asking = [path for path in Path(programs.__file__).parent.rglob("*.py") if "native import core" in path.read_text()]
    assert set(asking) == {Path(module.__file__) for module in both.USERS}


@with_core
def test_a_release_with_other_c_goes_on_in_python_and_going_back_brings_the_core_back():
    path, core = Path(native.__file__), native.core
    newer = path.read_text().replace(build.digest(), "0123456789abcdef")
    packed, text = pack(ReturnCode(7), NEWEST), munge.seal(KEY, b"before", uid=1, gid=1, now_s=0)

    load = Loader(["protocol"], lambda _: False).load({"protocol.native": (path, newer)})
    try:
        assert [module.core for module in both.USERS] == [None] * 3 and "for another release" in native.state()
        assert unpack(ReturnCode, packed, NEWEST) == ReturnCode(7) and munge.inspect(KEY, text).payload == b"before"
    finally:
        load.undo()

    assert [module.core for module in both.USERS] == [core] * 3 and sys.modules["protocol.native"].core is core
