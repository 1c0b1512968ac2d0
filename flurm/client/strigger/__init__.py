"""strigger."""
