"""The commands that inspect and simulate a controller."""
