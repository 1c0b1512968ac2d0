"""Tests of loading the native extension when it is built, disabled, stale or from another release."""

import os
import shutil
import sys
import sysconfig
from pathlib import Path

import pytest

from flurm.otp.code import Loader
from protocol import native, native_compiler
from protocol.auth import munge
from protocol.codec import pack, unpack
from protocol.messages import ReturnCode
from protocol.native import build
from protocol.versions import NEWEST
from tests.support.protocol import native_parity
from tests.support.protocol.wire_data import KEY

CAN_BUILD = shutil.which("cc") and Path(sysconfig.get_path("include"), "Python.h").exists()
requires_native = pytest.mark.skipif(native.core is None, reason="there is no native core")


def test_expected_digest_matches_c_sources():
    assert f'_load(sources="{build.digest()}")' in Path(native.__file__).read_text(), "run `make native`"


@pytest.mark.skipif(not CAN_BUILD or os.environ.get("FLURM_NATIVE") == "0", reason="native builds are unavailable")
def test_extension_is_in_use_if_it_can_be_built():
    assert native.native_status() == "in use", "run `make native`"


def test_extension_can_be_disabled(monkeypatch):
    monkeypatch.setenv("FLURM_NATIVE", "0")
    assert native._load(build.digest()) == (None, "off (FLURM_NATIVE=0): using the pure Python implementation")


def test_build_without_compiler_reports_cause(monkeypatch, tmp_path):
    monkeypatch.setenv("CC", str(tmp_path / "no-cc"))
    with pytest.raises(build.BuildError, match=r"no-cc: No such file|headers are not in"):
        build.build(tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_parity_helper_covers_every_module_that_uses_extension():
    importers = [
        path for path in Path(native_compiler.__file__).parent.rglob("*.py") if "native import core" in path.read_text()
    ]
    assert set(importers) == {Path(module.__file__) for module in native_parity.NATIVE_MODULES}


@requires_native
def test_upgrade_with_changed_c_falls_back_to_python_until_rollback():
    path, core = Path(native.__file__), native.core
    newer = path.read_text().replace(build.digest(), "0123456789abcdef")
    packed, text = pack(ReturnCode(7), NEWEST), munge.seal(KEY, b"before", uid=1, gid=1, now_s=0)

    load = Loader(["protocol"], lambda _: False).load({"protocol.native": (path, newer)})
    try:
        assert [module.core for module in native_parity.NATIVE_MODULES] == [
            None
        ] * 3 and "for another release" in native.native_status()
        assert (
            unpack(ReturnCode, packed, NEWEST) == ReturnCode(7)
            and munge.inspect_credential(KEY, text).payload == b"before"
        )
    finally:
        load.undo()

    assert [module.core for module in native_parity.NATIVE_MODULES] == [core] * 3 and sys.modules[
        "protocol.native"
    ].core is core
