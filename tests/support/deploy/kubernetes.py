"""Marks and constants for the tests of the Kubernetes manifests."""

import pytest

from tests.support.deploy import images
from tests.thorough import thorough_only

KUBERNETES_MARKS = [
    thorough_only,
    pytest.mark.skipif(images.skip_reason() is not None, reason=images.skip_reason() or ""),
    pytest.mark.timeout(1800),
]

OLDEST_KUBERNETES = "1.31"
