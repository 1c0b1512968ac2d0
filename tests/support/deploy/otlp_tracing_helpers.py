"""Helpers that `integration/deploy/test_otlp_tracing.py` shares with other test modules."""

from __future__ import annotations

import os

from flurm.app.application import Application
from protocol.auth import Signer
from protocol.versions import Version
from tests.support.faults.daemons import RpcClient

TIMEOUT_S = 100


def client_of(application: Application) -> RpcClient:
    signer = Signer(application.system.env.authority.signer.key, os.getuid(), os.getgid())
    return RpcClient(("127.0.0.1", application.config.slurmctld_port), signer, Version.V24_11)
