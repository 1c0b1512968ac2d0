"""FLURM's commands hand bytes on as they are, in every locale."""

import io
import json
import os
import subprocess
import sys

import pytest

from flurm import utf8
from flurm.api import options
from flurm.cli import configless
from flurm.client.job_fields import files
from flurm.client.json_out import jobs_document, print_document
from flurm.client.scontrol import show
from protocol.messages import ConfigFile, ConfigResponse, JobInfo
from tests.client.test_sbatch import Submissions
from tests.thorough import thorough_only

NOT_UTF8 = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
"""As in de_DE.ISO-8859-1, which few machines have."""
ECHO = "import sys, flurm.utf8; flurm.utf8.speak_utf8(); print(sys.argv[1], sys.argv[1][0] == chr(0x65E5))"


@thorough_only
@pytest.mark.parametrize("locale", [NOT_UTF8, {"LC_ALL": "C.UTF-8", "PYTHONIOENCODING": "utf-8:strict"}])
def test_a_program_reads_utf8_and_prints_what_is_none(locale):
    given = "日本".encode() + b"\xe4"
    assert subprocess.check_output([sys.executable, "-c", ECHO, given], env=os.environ | locale) == given + b" True\n"


@thorough_only
@pytest.mark.parametrize("given", [{}, {"LANG": "C"}, {"LC_CTYPE": "POSIX"}, {"LC_CTYPE": "C.UTF-8"}])
def test_the_locale_that_python_gives_itself_is_not_handed_on(given):
    code = "import os, flurm.utf8; flurm.utf8.speak_utf8(); print(os.environ.get('LC_CTYPE'))"
    assert subprocess.check_output([sys.executable, "-c", code], env=given, text=True) == f"{given.get('LC_CTYPE')}\n"


@pytest.mark.parametrize("encoding", ["ascii", "latin-1"])
def test_a_listing_is_printed_whatever_pythonioencoding_says(monkeypatch, encoding):
    written = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(written, encoding))
    monkeypatch.setattr(sys, "getfilesystemencoding", lambda: "utf-8")
    utf8.speak_utf8()
    print("日本\udce4", flush=True)
    assert written.getvalue() == "日本".encode() + b"\xe4\n"


def test_a_name_that_is_no_utf8_leaves_the_json_of_all_jobs_readable(monkeypatch):
    written = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(written, "utf-8", "surrogateescape", write_through=True))
    print_document(jobs_document([JobInfo(name="gr\udcfcn")]))
    assert json.loads(written.getvalue().decode())["jobs"][0]["name"] == "gr?n"


def test_a_node_takes_a_slurm_conf_with_a_comment_in_latin_1(tmp_path):
    served = ConfigResponse([ConfigFile(True, False, "slurm.conf", "# gr\udcfcn\n")])
    assert configless._write(served, tmp_path / "conf").read_bytes() == b"# gr\xfcn\n"


def test_files_that_options_name_may_be_in_latin_1(tmp_path, capfdbinary):
    (file := tmp_path / "file").write_bytes(b"gr\xfcn\r\n")
    assert files._read_burst_buffer(str(file), 0) == "gr\udcfcn\n"
    file.write_bytes(b"\xef\xbb\xbfn1\r\nn2\r\n")
    show._hostlist(in_order=False)(str(file))
    assert capfdbinary.readouterr().out == b"n[1-2]\n"


def test_python_in_a_latin_1_locale_submits_the_bytes_of_paths_and_variables(monkeypatch):
    monkeypatch.setattr(sys, "getfilesystemencoding", lambda: "iso8859-1")
    job = options.described("true", {"chdir": "/grün"}, {"A": "ü", "B": "日"}, Submissions())
    assert (job.work_dir, job.environment[-2:]) == ("/gr\udcfcn", ["A=\udcfc", "B=日"])
