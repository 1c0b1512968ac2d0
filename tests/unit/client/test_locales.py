"""FLURM's commands pass bytes through unchanged in every locale."""

import io
import json
import os
import subprocess
import sys

import pytest

from flurm.api import job_description
from flurm.cli.daemons import configless
from flurm.client.job_fields import execution
from flurm.client.legacy_json import print_jobs
from flurm.client.scontrol import show
from flurm.util import utf8
from protocol.messages import ConfigFile, ConfigResponse, JobInfo
from tests.support.client.fake_controllers import RecordingController
from tests.thorough import thorough_only

NOT_UTF8 = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
"""Simulates a locale such as de_DE.ISO-8859-1, which is rarely installed."""
ECHO = (
    "import sys, flurm.util.utf8; flurm.util.utf8.ensure_utf8_mode(); print(sys.argv[1], sys.argv[1][0] == chr(0x65E5))"
)


@thorough_only
@pytest.mark.parametrize("locale", [NOT_UTF8, {"LC_ALL": "C.UTF-8", "PYTHONIOENCODING": "utf-8:strict"}])
def test_arguments_are_read_as_utf8_and_invalid_bytes_round_trip(locale):
    argument = "日本".encode() + b"\xe4"
    assert (
        subprocess.check_output([sys.executable, "-c", ECHO, argument], env=os.environ | locale)
        == argument + b" True\n"
    )


@thorough_only
@pytest.mark.parametrize("env", [{}, {"LANG": "C"}, {"LC_CTYPE": "POSIX"}, {"LC_CTYPE": "C.UTF-8"}])
def test_python_locale_coercion_is_not_inherited(env):
    code = "import os, flurm.util.utf8; flurm.util.utf8.ensure_utf8_mode(); print(os.environ.get('LC_CTYPE'))"
    assert subprocess.check_output([sys.executable, "-c", code], env=env, text=True) == f"{env.get('LC_CTYPE')}\n"


@pytest.mark.parametrize("encoding", ["ascii", "latin-1"])
def test_output_ignores_pythonioencoding(monkeypatch, encoding):
    written = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(written, encoding))
    monkeypatch.setattr(sys, "getfilesystemencoding", lambda: "utf-8")
    utf8.ensure_utf8_mode()
    print("日本\udce4", flush=True)
    assert written.getvalue() == "日本".encode() + b"\xe4\n"


def test_non_utf8_job_name_keeps_json_valid(monkeypatch):
    written = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(written, "utf-8", "surrogateescape", write_through=True))
    print_jobs([JobInfo(name="gr\udcfcn")])
    assert json.loads(written.getvalue().decode())["jobs"][0]["name"] == "gr?n"


def test_configless_node_accepts_latin_1_comment_in_slurm_conf(tmp_path):
    served = ConfigResponse([ConfigFile(True, False, "slurm.conf", "# gr\udcfcn\n")])
    assert configless._write_files(served, tmp_path / "conf").read_bytes() == b"# gr\xfcn\n"


def test_files_given_in_options_may_be_latin_1(tmp_path, capfdbinary):
    (file := tmp_path / "file").write_bytes(b"gr\xfcn\r\n")
    assert execution._read_burst_buffer(str(file), 0) == "gr\udcfcn\n"
    file.write_bytes(b"\xef\xbb\xbfn1\r\nn2\r\n")
    show._make_hostlist_handler(sort=False)(str(file))
    assert capfdbinary.readouterr().out == b"n[1-2]\n"


def test_python_in_a_latin_1_locale_submits_the_bytes_of_paths_and_variables(monkeypatch):
    monkeypatch.setattr(sys, "getfilesystemencoding", lambda: "iso8859-1")
    job = job_description.build_job_description(
        "true", {"chdir": "/grün"}, {"A": "ü", "B": "日"}, RecordingController()
    )
    assert (job.work_dir, job.environment[-2:]) == ("/gr\udcfcn", ["A=\udcfc", "B=日"])
