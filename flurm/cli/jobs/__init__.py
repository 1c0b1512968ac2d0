"""The commands with which users run and inspect jobs."""
