"""Tests that FLURM reports typical slurm.conf files as slurmctld 22.05 and 24.11 do."""

import os
import pwd
import random
from pathlib import Path
from types import SimpleNamespace

import pytest

from flurm.config import ConfigError, Machine
from flurm.config.from_slurm import build_site_config
from flurm.config.slurmconf import read_slurm_conf
from tests.support.config import conf_summary
from tests.support.slurm import chroots
from tests.thorough import thorough_only

RECORDED_UIDS = {"root": 0, "slurm": 64030}
"""The accounts of the host on which slurmctld was recorded."""
CASES = [
    (release, name)
    for release in conf_summary.RELEASES
    for name in conf_summary.sample_names()
    if name not in conf_summary.UNRECORDED_FILES.get(release, {})
]


@pytest.mark.parametrize(("release", "name"), CASES)
def test_summary_matches_slurmctld(tmp_path, monkeypatch, release, name):
    monkeypatch.setattr(pwd, "getpwnam", lambda user: SimpleNamespace(pw_uid=RECORDED_UIDS[user]))
    actual = conf_summary.summarize_flurm(name, release, tmp_path)
    diffs = conf_summary.differences(name, release, actual)
    skipped = conf_summary.SKIPPED_SECTIONS[release].get(name, ())
    assert {field: values for field, values in diffs.items() if field.partition(".")[0] not in skipped} == {}


def test_each_release_has_thirty_or_more_recordings():
    for release in conf_summary.RELEASES:
        accepted = [name for name, summary in conf_summary.load_recorded(release).items() if "refused" not in summary]
        assert len(accepted) >= 30
        assert set(conf_summary.sample_names()) - set(accepted) == set(conf_summary.UNRECORDED_FILES.get(release, {}))


def mutate_sample(seed: int) -> tuple[str, str]:
    """Return a sample file's text with one or two random edits, and its controller's host name."""
    rng = random.Random(seed)
    name = rng.choice(
        [sample for sample in conf_summary.sample_names() if sample not in ("included", "large", "tree", "gpu")]
    )
    text = conf_summary.sample_path(name).read_bytes().decode()
    for _ in range(rng.randint(1, 2)):
        start = rng.randint(len(text) // 3, len(text))
        replacement = rng.choice(["", "=", "#", "\\", '"', " ", "\n", "[", "-", ",", "0", "x", "ALL", "\t"])
        text = text[:start] + replacement + text[start + rng.randint(0, 5) :]
    return text, conf_summary.controller_host(name)


def is_accepted(path: Path, host: str) -> bool:
    """Return whether FLURM accepts a file. Assert that every error has a file and line."""
    try:
        build_site_config(read_slurm_conf(str(path)), Machine(hostname=host), [])
    except ConfigError as failure:
        assert all(error.file and error.line for error in failure.all)
        return False
    return True


@pytest.mark.slurm
@thorough_only
@pytest.mark.skipif(os.geteuid() != 0, reason="a sandbox needs root")
@pytest.mark.timeout(600)
def test_mutated_files_accepted_by_flurm_are_accepted_by_slurmctld(tmp_path):
    from tests.support.config.record_conf_summary import Slurmctld

    path = tmp_path / "slurm.conf"
    with Slurmctld("22.05") as slurmctld:
        for seed in range(100):
            text, host = mutate_sample(seed)
            path.write_bytes(text.encode())
            if is_accepted(path, host):
                assert "refused" not in slurmctld.summarize_conf(path, host), text


@pytest.mark.slurm
@thorough_only
@pytest.mark.skipif(os.geteuid() != 0, reason="a sandbox needs root")
@pytest.mark.timeout(600)
@pytest.mark.goldens
@pytest.mark.parametrize("release", conf_summary.RELEASES)
def test_slurmctld_still_matches_recording(release):
    from tests.support.config.record_conf_summary import record_summaries

    if release == "24.11" and (missing := chroots.unavailable_reason()):
        pytest.skip(missing)
    recorded = {
        name: summary for name, summary in conf_summary.load_recorded(release).items() if "refused" not in summary
    }
    current = record_summaries(release)
    for name, summary in recorded.items():  # mpi_conf depends on whether the host has libpmix.
        if "mpi_conf" in summary["config"]:
            current[name]["config"]["mpi_conf"] = summary["config"]["mpi_conf"]
    assert {name: current[name] for name in recorded} == recorded
