"""sstat."""
