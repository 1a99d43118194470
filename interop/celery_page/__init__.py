"""Runs the examples of docs/CELERY.md and README.md with real workers, and checks their claims."""
