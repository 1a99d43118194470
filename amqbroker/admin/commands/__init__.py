"""The control commands, one module for each subject."""
