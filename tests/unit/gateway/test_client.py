"""The stored logins, the choice of a cluster, and the jobs of a remote login."""

import os
from pathlib import Path

import pytest

from flurm.client.errors import CommandError, NotConfiguredError
from flurm.client.login_selection import logins_directory, selected_login
from flurm.client.remote import codes, log_in, store
from flurm.client.remote.submission import build_remote_description
from flurm.client.sbatch.request import Script
from protocol.gateway import Account

ACCOUNT = Account("lab", "alice", 1001, 1001, "/home/alice")
LOGIN = store.StoredLogin("lab", "ctl:6814", "", "secret", ACCOUNT)


@pytest.fixture(autouse=True)
def environment(monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name in [name for name in os.environ if name.startswith(("FLURM_C", "SLURM_"))]:
        monkeypatch.delenv(name)


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({}, "lab"),
        ({"FLURM_CLUSTER": "other", "SLURM_CONF": "x"}, "other"),
        ({"FLURM_CLUSTER": "local"}, None),
        ({"FLURM_CLUSTER": "other", "FLURM_CONF": "x"}, None),
        *(({name: "1"}, None) for name in ("SLURM_CONF", "SLURM_JWT", "SLURM_JOB_ID")),
    ],
)
def test_variables_override_the_selected_login(monkeypatch, variables, expected):
    store.select("lab")
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert selected_login() == expected


def test_credential_that_others_can_read_is_not_used():
    store.save(LOGIN)
    assert store.load("lab") == LOGIN
    Path(logins_directory(), "lab.json").chmod(0o640)
    with pytest.raises(NotConfiguredError, match="chmod 600"):
        store.load("lab")


def test_name_cannot_leave_the_directory():
    store.save(LOGIN)
    with pytest.raises(NotConfiguredError, match="not logged in"):
        store.load("../clusters/lab")


def test_gateway_cannot_name_a_local_socket_as_a_controller():
    assert store.merge_endpoints(["/run/socket", "a:0", "a:1", "[::1]:2", "a:1"]) == ["a:1", "[::1]:2"]


@pytest.mark.parametrize("url", ["http://lab", "https://", "https://lab:x", "https://lab/jobs", "https://me@lab", "["])
def test_invalid_url_is_refused(url):
    with pytest.raises(CommandError, match="expected a URL"):
        log_in.contact_gateway(url)


def test_code_may_be_pasted_across_lines_but_must_be_whole():
    assert codes.normalize_code(f" {'A' * 24}\n{'b' * 24}\n") == "a" * 24 + "b" * 24
    with pytest.raises(CommandError, match="not a login code"):
        codes.normalize_code("a" * 47)


def describe(**options):
    return build_remote_description(options, Script("#!/bin/sh\n", "job", []), "flurm submit", ACCOUNT)


@pytest.mark.parametrize(
    ("chdir", "expected"), [(None, "/home/alice"), ("a", "/home/alice/a"), ("~/a", "/home/alice/a"), ("/b", "/b")]
)
def test_directory_is_relative_to_the_home_on_the_cluster(chdir, expected):
    assert describe(chdir=chdir).work_dir == expected


def test_export_passes_only_the_variables_that_it_names(monkeypatch):
    monkeypatch.setenv("NAMED", "1")
    names = {item.partition("=")[0] for item in describe(export="ALL,NAMED,GIVEN=2").environment}
    assert names == {"NAMED", "GIVEN", "SLURM_JOB_NAME", "SLURM_GET_USER_ENV", "SLURM_SUBMIT_DIR", "SLURM_SUBMIT_HOST"}
