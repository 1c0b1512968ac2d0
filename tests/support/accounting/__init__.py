"""Support for tests of accounting: the job history, the registry, flurmdbd and embedded accounting."""
