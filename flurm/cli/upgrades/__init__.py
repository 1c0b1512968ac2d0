"""The commands that change the release of running daemons."""
