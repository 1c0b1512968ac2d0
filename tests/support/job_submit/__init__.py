"""Tests of job_submit plugins."""
