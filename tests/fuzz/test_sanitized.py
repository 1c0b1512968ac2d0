"""The native core under AddressSanitizer and UndefinedBehaviorSanitizer."""

import pytest

from tests.fuzz import sanitized
from tests.thorough import THOROUGH, thorough_only

pytestmark = pytest.mark.skipif(not sanitized.IS_POSSIBLE, reason="needs gcc on Linux")


@pytest.mark.timeout(600)
def test_no_input_has_the_core_touch_what_is_not_its_own(tmp_path):
    done = sanitized.run(tmp_path, seconds=20 if THOROUGH else 0)
    assert done.returncode == 0 and done.stdout.endswith("nothing found\n"), done.stdout + done.stderr


@thorough_only
def test_a_missing_bound_would_be_found(tmp_path):
    done = sanitized.run(tmp_path, seconds=0, planted=("if (size > span->size)", "if (size > span->size + 8)"))
    assert done.returncode != 0 and "AddressSanitizer" in done.stderr, done.stdout + done.stderr
