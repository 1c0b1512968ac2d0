"""sprio."""
