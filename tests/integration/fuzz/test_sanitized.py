"""Tests of the native extension under AddressSanitizer and UndefinedBehaviorSanitizer."""

import pytest

from tests.support.fuzz import sanitized
from tests.thorough import THOROUGH, thorough_only

pytestmark = [pytest.mark.skipif(not sanitized.IS_AVAILABLE, reason="needs gcc on Linux"), thorough_only]


@pytest.mark.timeout(600)
def test_sanitizers_find_no_errors(tmp_path):
    result = sanitized.build_and_fuzz(tmp_path, seconds=20 if THOROUGH else 0)
    assert result.returncode == 0 and result.stdout.endswith("nothing found\n"), result.stdout + result.stderr


def test_sanitizers_detect_injected_bounds_bug(tmp_path):
    result = sanitized.build_and_fuzz(
        tmp_path, seconds=0, injected_bug=("if (size > span->size)", "if (size > span->size + 8)")
    )
    assert result.returncode != 0 and "AddressSanitizer" in result.stderr, result.stdout + result.stderr
