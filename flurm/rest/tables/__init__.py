"""The shapes of records, a file for each subject. Names and meanings of the keys are those of slurmrestd."""
