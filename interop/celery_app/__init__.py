"""Celery tests: a real worker, driven by an application and by remote control commands."""
