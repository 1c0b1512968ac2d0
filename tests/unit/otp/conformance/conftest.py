from tests.support.otp.conformance.fixtures import harness  # noqa: F401
