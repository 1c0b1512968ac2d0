"""Memory that many jobs have taken goes back to the system when they are gone."""

import time
from types import SimpleNamespace

from actors import protocol_encoder
from actors.failures import Failures
from flurm.bridge.shown.kept import KeptForms
from flurm.portable import kernel


def test_the_heap_is_trimmed_when_thousands_of_jobs_and_half_of_all_have_gone(monkeypatch):
    published, trimmed = SimpleNamespace(), []
    monkeypatch.setattr(kernel, "give_back_heap", lambda: trimmed.append(len(published.known_cluster.jobs)))
    env = SimpleNamespace(published=published, failures=Failures(time.monotonic))
    encoder, kept = SimpleNamespace(system=SimpleNamespace(env=env), send_after=lambda *_: None), KeptForms()
    for jobs in (0, 900, 0, 50_000, 30_000, 20_000, 20_000, 100, 0, 0):
        published.known_cluster = SimpleNamespace(jobs=range(jobs))
        protocol_encoder.ProtocolEncoder.handle_info(encoder, "sweep", kept)
    assert trimmed == [20_000, 100]
