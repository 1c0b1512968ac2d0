"""Helpers, builders and fakes shared by the tests, with one subpackage per subject."""
